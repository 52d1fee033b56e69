package main

import (
	"context"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/metadata"
)

// exchangeTokens checks that each server accepts the signed tokens of the other one.
func exchangeTokens(servers []*server) {
	for _, s := range servers {
		s.setUp()
		// A client has to know the newest users and roles, even for a transaction that reads nothing.
		stale := metadata.AppendToOutgoingContext(context.Background(), "token", s.login("root"))
		if result := s.call(stale, "/etcdserverpb.Auth/RoleAdd", &pb.AuthRoleAddRequest{Name: "late"}); result != "ok" {
			fatal("%s: no role is added: %s", s.conn.Target(), result)
		}
		result := s.call(stale, "/etcdserverpb.KV/Txn", &pb.TxnRequest{})
		if result != "InvalidArgument: etcdserver: revision of auth store is old" {
			fatal("%s takes an old token for an empty transaction so: %s", s.conn.Target(), result)
		}
	}
	for i, s := range servers {
		token := metadata.AppendToOutgoingContext(context.Background(), "token", s.login("reader"))
		other := servers[1-i]
		answers := []string{
			other.call(token, "/etcdserverpb.KV/Range", keys("a1", "")),
			other.call(token, "/etcdserverpb.KV/Range", keys("b1", "")),
		}
		expected := []string{"ok", "PermissionDenied: etcdserver: permission denied"}
		if fmt.Sprint(answers) != fmt.Sprint(expected) {
			fatal("%s takes a token of %s so: %q", other.conn.Target(), s.conn.Target(), answers)
		}
	}
	fmt.Println("each takes the other's tokens")
}

const invalidToken = "Unauthenticated: etcdserver: invalid auth token"

// expireTokens checks that each server rejects an expired token of the other one, which it has accepted before
// on the same connection.
func expireTokens(servers []*server, ttl time.Duration) {
	for _, s := range servers {
		s.setUp()
	}
	tokens := make([]context.Context, len(servers))
	for i, s := range servers {
		tokens[i] = acceptedToken(servers[1-i], s, ttl)
	}

	time.Sleep(ttl)
	for i, s := range servers {
		if result := s.call(tokens[i], "/etcdserverpb.KV/Range", keys("a1", "")); result != invalidToken {
			fatal("%s takes an expired token so: %s", s.conn.Target(), result)
		}
	}
	fmt.Println("each rejects the other's expired tokens")
}

// acceptedToken returns a token of the issuer that the verifier has accepted. It logs in again if a stall has
// used up the token's lifetime.
func acceptedToken(issuer, verifier *server, ttl time.Duration) context.Context {
	for attempt := 1; ; attempt++ {
		begun := time.Now()
		token := metadata.AppendToOutgoingContext(context.Background(), "token", issuer.login("reader"))
		result := verifier.call(token, "/etcdserverpb.KV/Range", keys("a1", ""))
		if result == "ok" {
			return token
		}
		// Tokens expire at whole seconds, and so up to a second early.
		if result != invalidToken || time.Since(begun) < ttl-time.Second || attempt == 10 {
			fatal("%s takes a new token of %s so: %s", verifier.conn.Target(), issuer.conn.Target(), result)
		}
	}
}

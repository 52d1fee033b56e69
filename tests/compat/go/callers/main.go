// Calls every RPC on two servers as every kind of user, while authentication is on, and compares the results.
//
// Usage: callers -a ORACLE -b SERVER [-show | -tokens | -expiry TTL]
//
// Both servers are new and get the same users. It is an error if an RPC of etcd's API has no request here.
// With -tokens, both servers sign tokens with the same key, and each has to accept the other's. With -expiry,
// these tokens are valid for TTL, and each server has to reject the other's after that.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	election3 "go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	lock3 "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

const (
	password = "p"
	// These leases have keys below a, and keys below both a and b.
	leaseOfA, leaseOfBoth, freshLease = 77, 99, 1000
)

// One request, and the name under which it is shown.
type ask struct {
	label   string
	method  string
	request proto.Message
	// Only root may make this request. etchd refuses it at once, while etcd first hashes the password.
	rootOnly bool
}

func keys(key, end string) *pb.RangeRequest {
	return &pb.RangeRequest{Key: []byte(key), RangeEnd: []byte(end)}
}

func get(key, end string) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: keys(key, end)}}
}

func put(key string) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(key)}}}
}

func watch(key, end string) *pb.WatchRequest {
	create := &pb.WatchCreateRequest{Key: []byte(key), RangeEnd: []byte(end)}
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}
}

// asks returns all requests in their order. Requests that end a token, or authentication itself, come last.
func asks() []ask {
	var all []ask
	add := func(method, label string, request proto.Message) {
		if !strings.Contains(method, ".") {
			method = "etcdserverpb." + method
		}
		all = append(all, ask{label: label, method: "/" + method, request: request})
	}
	for _, method := range []string{"KV/Range", "KV/RangeStream"} {
		add(method, "a key that a reader of a has", keys("a1", ""))
		add(method, "the folder", keys("a", "b"))
		add(method, "half of it outside", keys("a", "c"))
		add(method, "another folder", keys("b", "c"))
		add(method, "everything", keys("\x00", "\x00"))
		add(method, "no key", keys("", ""))
		serializable := keys("b1", "")
		serializable.Serializable = true
		add(method, "serializable, another folder", serializable)
	}
	add("KV/Put", "a", &pb.PutRequest{Key: []byte("a1"), Value: []byte("v")})
	add("KV/Put", "b", &pb.PutRequest{Key: []byte("b1"), Value: []byte("v")})
	add("KV/Put", "c", &pb.PutRequest{Key: []byte("c1"), Value: []byte("v")})
	add("KV/Put", "a, and its former value", &pb.PutRequest{Key: []byte("a1"), PrevKv: true})
	add("KV/Put", "a, with a lease of a", &pb.PutRequest{Key: []byte("a2"), Lease: leaseOfA})
	add("KV/Put", "a, with a lease of both", &pb.PutRequest{Key: []byte("a3"), Lease: leaseOfBoth})
	add("KV/DeleteRange", "a", &pb.DeleteRangeRequest{Key: []byte("a9")})
	add("KV/DeleteRange", "a to c", &pb.DeleteRangeRequest{Key: []byte("a8"), RangeEnd: []byte("c")})
	add("KV/DeleteRange", "everything", &pb.DeleteRangeRequest{Key: []byte("z"), RangeEnd: []byte{0}})
	compare := []*pb.Compare{{Key: []byte("b1"), Target: pb.Compare_VERSION, TargetUnion: &pb.Compare_Version{Version: 5}}}
	add("KV/Txn", "reads a", &pb.TxnRequest{Success: []*pb.RequestOp{get("a1", "")}})
	add("KV/Txn", "reads b", &pb.TxnRequest{Success: []*pb.RequestOp{get("b1", "")}})
	add("KV/Txn", "compares b, reads a", &pb.TxnRequest{Compare: compare, Success: []*pb.RequestOp{get("a1", "")}})
	add("KV/Txn", "writes a", &pb.TxnRequest{Success: []*pb.RequestOp{put("a1")}})
	add("KV/Txn", "would write c", &pb.TxnRequest{Success: []*pb.RequestOp{get("a1", "")}, Failure: []*pb.RequestOp{put("c1")}})
	add("KV/Txn", "is empty", &pb.TxnRequest{})
	add("KV/Compact", "", &pb.CompactionRequest{Revision: 1})
	add("Watch/Watch", "a", watch("a1", ""))
	add("Watch/Watch", "a to c", watch("a", "c"))
	add("Watch/Watch", "b", watch("b1", ""))
	add("Watch/Watch", "everything", watch("\x00", "\x00"))
	add("Lease/LeaseGrant", "", &pb.LeaseGrantRequest{TTL: 1000, ID: freshLease})
	add("Lease/LeaseKeepAlive", "of a", &pb.LeaseKeepAliveRequest{ID: leaseOfA})
	add("Lease/LeaseKeepAlive", "of both", &pb.LeaseKeepAliveRequest{ID: leaseOfBoth})
	add("Lease/LeaseTimeToLive", "of b", &pb.LeaseTimeToLiveRequest{ID: leaseOfBoth})
	add("Lease/LeaseTimeToLive", "of a with its keys", &pb.LeaseTimeToLiveRequest{ID: leaseOfA, Keys: true})
	add("Lease/LeaseTimeToLive", "of both with its keys", &pb.LeaseTimeToLiveRequest{ID: leaseOfBoth, Keys: true})
	add("Lease/LeaseLeases", "", &pb.LeaseLeasesRequest{})
	add("Lease/LeaseRevoke", "without keys", &pb.LeaseRevokeRequest{ID: freshLease})
	add("Lease/LeaseRevoke", "unknown", &pb.LeaseRevokeRequest{ID: 4})
	// All callers use the same lease, so that none has to wait for another one.
	for _, name := range []string{"a", "b", "c"} {
		key := []byte(name + "/4d")
		leader := &election3.LeaderKey{Name: []byte(name), Key: key, Rev: 1, Lease: leaseOfA}
		add("v3lockpb.Lock/Lock", name, &lock3.LockRequest{Name: []byte(name), Lease: leaseOfA})
		add("v3electionpb.Election/Campaign", name, &election3.CampaignRequest{Name: []byte(name), Lease: leaseOfA})
		add("v3electionpb.Election/Leader", name, &election3.LeaderRequest{Name: []byte(name)})
		add("v3electionpb.Election/Proclaim", name, &election3.ProclaimRequest{Leader: leader})
		add("v3electionpb.Election/Resign", name, &election3.ResignRequest{Leader: leader})
		add("v3lockpb.Lock/Unlock", name, &lock3.UnlockRequest{Key: key})
	}
	add("v3lockpb.Lock/Lock", "c, without a lease", &lock3.LockRequest{Name: []byte("c")})
	add("v3electionpb.Election/Observe", "d", &election3.LeaderRequest{Name: []byte("d")})
	add("Cluster/MemberList", "", &pb.MemberListRequest{})
	add("Cluster/MemberList", "linearizable", &pb.MemberListRequest{Linearizable: true})
	add("Cluster/MemberAdd", "without a URL", &pb.MemberAddRequest{})
	add("Cluster/MemberRemove", "unknown", &pb.MemberRemoveRequest{ID: 1})
	add("Cluster/MemberUpdate", "unknown", &pb.MemberUpdateRequest{ID: 1, PeerURLs: []string{"http://127.0.0.1:1"}})
	add("Cluster/MemberPromote", "unknown", &pb.MemberPromoteRequest{ID: 1})
	add("Maintenance/Alarm", "list", &pb.AlarmRequest{Action: pb.AlarmRequest_GET})
	add("Maintenance/Alarm", "put out", &pb.AlarmRequest{Action: pb.AlarmRequest_DEACTIVATE, Alarm: pb.AlarmType_NOSPACE})
	add("Maintenance/Status", "", &pb.StatusRequest{})
	add("Maintenance/Defragment", "", &pb.DefragmentRequest{})
	add("Maintenance/Hash", "", &pb.HashRequest{})
	add("Maintenance/HashKV", "", &pb.HashKVRequest{})
	add("Maintenance/Snapshot", "", &pb.SnapshotRequest{})
	add("Maintenance/MoveLeader", "unknown", &pb.MoveLeaderRequest{TargetID: 1})
	add("Maintenance/Downgrade", "validate", &pb.DowngradeRequest{Action: pb.DowngradeRequest_VALIDATE, Version: "3.6.0"})
	add("Auth/AuthStatus", "", &pb.AuthStatusRequest{})
	add("Auth/Authenticate", "right", &pb.AuthenticateRequest{Name: "reader", Password: password})
	add("Auth/Authenticate", "wrong", &pb.AuthenticateRequest{Name: "reader", Password: "x"})
	add("Auth/Authenticate", "unknown", &pb.AuthenticateRequest{Name: "x", Password: "x"})
	add("Auth/Authenticate", "without password", &pb.AuthenticateRequest{Name: "silent", Password: ""})
	add("Auth/UserList", "", &pb.AuthUserListRequest{})
	add("Auth/RoleList", "", &pb.AuthRoleListRequest{})
	add("Auth/UserGet", "reader", &pb.AuthUserGetRequest{Name: "reader"})
	add("Auth/UserGet", "root", &pb.AuthUserGetRequest{Name: "root"})
	add("Auth/UserGet", "unknown", &pb.AuthUserGetRequest{Name: "x"})
	add("Auth/RoleGet", "reader", &pb.AuthRoleGetRequest{Role: "reader"})
	add("Auth/RoleGet", "root", &pb.AuthRoleGetRequest{Role: "root"})
	add("Auth/RoleGet", "unknown", &pb.AuthRoleGetRequest{Role: "x"})
	add("Auth/AuthEnable", "again", &pb.AuthEnableRequest{})
	add("Auth/UserAdd", "new", &pb.AuthUserAddRequest{Name: "new", Password: password})
	add("Auth/UserAdd", "there", &pb.AuthUserAddRequest{Name: "new", Password: password})
	add("Auth/UserAdd", "nameless", &pb.AuthUserAddRequest{Password: password})
	add("Auth/UserAdd", "long password", &pb.AuthUserAddRequest{Name: "long", Password: strings.Repeat("p", 73)})
	all[len(all)-1].rootOnly = true
	add("Auth/UserChangePassword", "", &pb.AuthUserChangePasswordRequest{Name: "new", Password: "q"})
	add("Auth/UserChangePassword", "unknown", &pb.AuthUserChangePasswordRequest{Name: "x", Password: "q"})
	add("Auth/RoleAdd", "", &pb.AuthRoleAddRequest{Name: "new"})
	add("Auth/RoleAdd", "nameless", &pb.AuthRoleAddRequest{})
	permission := &pb.AuthRoleGrantPermissionRequest{Name: "new", Perm: permissionOf(0, "x", "")}
	add("Auth/RoleGrantPermission", "", permission)
	add("Auth/RoleGrantPermission", "none", &pb.AuthRoleGrantPermissionRequest{Name: "new"})
	add("Auth/UserGrantRole", "", &pb.AuthUserGrantRoleRequest{User: "new", Role: "new"})
	add("Auth/UserGrantRole", "unknown", &pb.AuthUserGrantRoleRequest{User: "new", Role: "x"})
	add("Auth/RoleRevokePermission", "", &pb.AuthRoleRevokePermissionRequest{Role: "new", Key: []byte("x")})
	add("Auth/UserRevokeRole", "", &pb.AuthUserRevokeRoleRequest{Name: "new", Role: "new"})
	add("Auth/RoleDelete", "", &pb.AuthRoleDeleteRequest{Role: "new"})
	add("Auth/UserDelete", "", &pb.AuthUserDeleteRequest{Name: "new"})
	add("Auth/UserDelete", "root", &pb.AuthUserDeleteRequest{Name: "root"})
	add("Auth/AuthDisable", "", &pb.AuthDisableRequest{})
	return all
}

// caller is one kind of user, with the metadata of its requests.
type caller struct {
	name string
	// The user who logs in; "" for a caller without a user.
	user string
	// The name of the metadata field, and the text before the token.
	field, prefix string
	token         string
}

var callers = []caller{
	{name: "nobody"},
	{name: "an empty token", field: "token"},
	{name: "a wrong token", field: "token", token: "abcdefghijklmnop.7"},
	{name: "a former user", field: "token", user: "former"},
	{name: "a user without roles", field: "token", user: "plain"},
	{name: "a reader of a", field: "token", user: "reader"},
	{name: "a writer of a and b", field: "token", user: "writer"},
	{name: "a writer, by authorization", field: "authorization", user: "writer"},
	{name: "a writer, as bearer", field: "authorization", prefix: "Bearer ", user: "writer"},
	{name: "root", field: "token", user: "root"},
}

type server struct {
	conn     *grpc.ClientConn
	isOracle bool
}

func (s *server) must(method string, request proto.Message) {
	if result := s.call(context.Background(), method, request); result != "ok" {
		fatal("%s: %s: %s", s.conn.Target(), method, result)
	}
}

func (s *server) login(user string) string {
	request := &pb.AuthenticateRequest{Name: user, Password: password}
	response, err := pb.NewAuthClient(s.conn).Authenticate(context.Background(), request)
	if err != nil {
		fatal("%s: %s can't log in: %v", s.conn.Target(), user, err)
	}
	return response.Token
}

func permissionOf(kind int32, key, end string) *authpb.Permission {
	return &authpb.Permission{PermType: authpb.Permission_Type(kind), Key: []byte(key), RangeEnd: []byte(end)}
}

func (s *server) setUp() {
	s.must("/etcdserverpb.KV/Put", &pb.PutRequest{Key: []byte("a1")})
	s.must("/etcdserverpb.KV/Put", &pb.PutRequest{Key: []byte("b1")})
	for _, id := range []int64{leaseOfA, leaseOfBoth} {
		s.must("/etcdserverpb.Lease/LeaseGrant", &pb.LeaseGrantRequest{TTL: 10000, ID: id})
	}
	s.must("/etcdserverpb.KV/Put", &pb.PutRequest{Key: []byte("a5"), Lease: leaseOfA})
	s.must("/etcdserverpb.KV/Put", &pb.PutRequest{Key: []byte("a6"), Lease: leaseOfBoth})
	s.must("/etcdserverpb.KV/Put", &pb.PutRequest{Key: []byte("b6"), Lease: leaseOfBoth})
	for _, user := range []string{"root", "former", "plain", "reader", "writer"} {
		s.must("/etcdserverpb.Auth/UserAdd", &pb.AuthUserAddRequest{Name: user, Password: password})
	}
	silent := &pb.AuthUserAddRequest{Name: "silent", Options: &authpb.UserAddOptions{NoPassword: true}}
	s.must("/etcdserverpb.Auth/UserAdd", silent)
	for _, role := range []string{"reader", "writer"} {
		s.must("/etcdserverpb.Auth/RoleAdd", &pb.AuthRoleAddRequest{Name: role})
		s.must("/etcdserverpb.Auth/UserGrantRole", &pb.AuthUserGrantRoleRequest{User: role, Role: role})
	}
	s.must("/etcdserverpb.Auth/UserGrantRole", &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"})
	s.must("/etcdserverpb.Auth/RoleGrantPermission", &pb.AuthRoleGrantPermissionRequest{Name: "reader", Perm: permissionOf(0, "a", "b")})
	s.must("/etcdserverpb.Auth/RoleGrantPermission", &pb.AuthRoleGrantPermissionRequest{Name: "writer", Perm: permissionOf(2, "a", "c")})
	s.must("/etcdserverpb.Auth/AuthEnable", &pb.AuthEnableRequest{})
}

// call makes a call and returns "ok", or the code and the message. For a stream it returns what the first
// answer says.
func (s *server) call(ctx context.Context, method string, request proto.Message) string {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	descriptor := methodOf(method)
	message, err := protoregistry.GlobalTypes.FindMessageByName(descriptor.Output().FullName())
	if err != nil {
		fatal("%v", err)
	}
	response := message.New().Interface()
	if !descriptor.IsStreamingServer() {
		return ending(s.conn.Invoke(ctx, method, request, response))
	}
	stream, err := s.conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, method)
	if err != nil {
		return ending(err)
	}
	if err := stream.SendMsg(request); err != nil && !errors.Is(err, io.EOF) {
		return ending(err)
	}
	if !descriptor.IsStreamingClient() {
		_ = stream.CloseSend()
	}
	if err := stream.RecvMsg(response); err != nil {
		if s.isOracle && isOverdueObserve(ctx, method, err) {
			return codes.DeadlineExceeded.String()
		}
		return ending(err)
	}
	if watched, ok := response.(*pb.WatchResponse); ok && watched.Canceled {
		return fmt.Sprintf("created %v, canceled, id %d: %s", watched.Created, watched.WatchId, watched.CancelReason)
	}
	return "ok"
}

// isOverdueObserve reports whether an Observe has ended at its deadline in one of the two other ways of etcd, among which a
// race chooses. differences.md has a row for that. An earlier end is no such case, because etcd refuses with OK, too.
func isOverdueObserve(ctx context.Context, method string, err error) bool {
	deadline, _ := ctx.Deadline()
	isOtherWay := errors.Is(err, io.EOF) || status.Code(err) == codes.Canceled
	return strings.HasSuffix(method, "/Observe") && isOtherWay && !time.Now().Before(deadline)
}

func ending(err error) string {
	if err == nil {
		return "ok"
	}
	of := status.Convert(err)
	if of.Code() == codes.DeadlineExceeded {
		// The text depends on whether the client or the server has noticed it first.
		return of.Code().String()
	}
	return fmt.Sprintf("%v: %s", of.Code(), of.Message())
}

func methodOf(path string) protoreflect.MethodDescriptor {
	name := protoreflect.FullName(strings.ReplaceAll(strings.TrimPrefix(path, "/"), "/", "."))
	descriptor, err := protoregistry.GlobalFiles.FindDescriptorByName(name)
	if err != nil {
		fatal("%s: %v", path, err)
	}
	return descriptor.(protoreflect.MethodDescriptor)
}

// askAll makes all requests as one caller. Changes of users invalidate tokens, so the caller logs in again
// before each call that may need it.
func (s *server) askAll(who caller, all []ask) []string {
	var results []string
	token := who.token
	if who.user != "" && who.user != "former" {
		token = s.login(who.user)
	}
	for _, what := range all {
		if what.rootOnly && who.user != "root" {
			results = append(results, "")
			continue
		}
		if who.user != "" && who.user != "former" && strings.Contains(what.method, ".Auth/") {
			token = s.login(who.user)
		}
		ctx := context.Background()
		if who.field != "" {
			ctx = metadata.AppendToOutgoingContext(ctx, who.field, who.prefix+token)
		}
		results = append(results, s.call(ctx, what.method, what.request))
	}
	return results
}

// isRefusedObserve reports whether etcd has ended a refused Observe without an error, and the server with the reason.
// differences.md has a row for that.
func isRefusedObserve(what ask, oracle, server string) bool {
	reasons := []string{"permission denied", "invalid auth token", "user name is empty"}
	isReason := func(reason string) bool { return server == "Unknown: etcdserver: "+reason }
	return strings.HasSuffix(what.method, "/Observe") && oracle == ending(io.EOF) && slices.ContainsFunc(reasons, isReason)
}

func connect(endpoint string) *server {
	conn, err := grpc.NewClient(endpoint, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		fatal("%v", err)
	}
	return &server{conn: conn}
}

// checkComplete fails if an RPC of the API has no request.
func checkComplete(all []ask) {
	asked := map[string]bool{}
	for _, what := range all {
		asked[what.method] = true
	}
	for _, file := range []protoreflect.FileDescriptor{pb.File_rpc_proto, lock3.File_v3lock_proto, election3.File_v3election_proto} {
		services := file.Services()
		for i := range services.Len() {
			methods := services.Get(i).Methods()
			for j := range methods.Len() {
				path := fmt.Sprintf("/%s/%s", services.Get(i).FullName(), methods.Get(j).Name())
				if !asked[path] {
					fatal("%s is in the API, and nobody asks for it here", path)
				}
			}
		}
	}
}

func fatal(format string, values ...any) {
	fmt.Fprintf(os.Stderr, "callers: "+format+"\n", values...)
	os.Exit(2)
}

func main() {
	a := flag.String("a", "", "endpoint of the oracle, host:port")
	b := flag.String("b", "", "endpoint of the server that is compared with it")
	show := flag.Bool("show", false, "print all answers, not only differences")
	tokens := flag.Bool("tokens", false, "only exchange signed tokens")
	expiry := flag.Duration("expiry", 0, "only let signed tokens expire, which last this long")
	flag.Parse()
	all := asks()
	checkComplete(all)
	servers := []*server{connect(*a), connect(*b)}
	servers[0].isOracle = true
	if *tokens {
		exchangeTokens(servers)
		return
	}
	if *expiry > 0 {
		expireTokens(servers, *expiry)
		return
	}
	former := make([]string, len(servers))
	for i, s := range servers {
		s.setUp()
		former[i] = s.login("former")
		root := metadata.AppendToOutgoingContext(context.Background(), "token", s.login("root"))
		if result := s.call(root, "/etcdserverpb.Auth/UserDelete", &pb.AuthUserDeleteRequest{Name: "former"}); result != "ok" {
			fatal("the former user stays: %s", result)
		}
	}
	calls, differences := 0, 0
	for _, who := range callers {
		var answers [2][]string
		for i, s := range servers {
			as := who
			if who.user == "former" {
				as.token = former[i]
			}
			answers[i] = s.askAll(as, all)
		}
		for i, what := range all {
			calls++
			if answers[0][i] != answers[1][i] && !isRefusedObserve(what, answers[0][i], answers[1][i]) {
				differences++
				fmt.Printf("%s, %s (%s):\n  oracle: %s\n  server: %s\n", who.name, what.method, what.label, answers[0][i], answers[1][i])
			} else if *show {
				fmt.Printf("%s, %s (%s): %s\n", who.name, what.method, what.label, answers[0][i])
			}
		}
	}
	fmt.Printf("%d calls, %d differences\n", calls, differences)
	if differences > 0 {
		os.Exit(1)
	}
}

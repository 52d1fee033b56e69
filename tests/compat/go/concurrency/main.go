// Program concurrency checks the promises of the official client's concurrency package and of its recipes:
// locks, elections, software transactions, queues and barriers. All of them are built from keys, leases and
// watches. The server's own services for locks and elections have to fit in with them.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"etchd/tests/compat/internal/scenario"
)

var (
	endpoint = flag.String("endpoint", "127.0.0.1:2379", "where the server is, or all members of a cluster with commas between them")
	etcdctl  = flag.String("etcdctl", filepath.Join(filepath.Dir(os.Args[0]), "etcdctl"), "the program etcdctl")
	only     = flag.String("only", "", "run only the scenarios whose names contain this text")
)

var check, must = scenario.Check, scenario.Must

// shortTTL is the TTL of leases that have to expire, in seconds. It is short, but longer than the pauses of a
// busy machine.
const shortTTL = 6

// place is the part of the key space in which one scenario works.
type place struct {
	ctx    context.Context
	c      *clientv3.Client
	prefix string
	// clients counts the clients that were distributed among the members of a cluster.
	clients atomic.Int32
}

// session opens a session on a new connection, like that of a separate process.
func (p *place) session(options ...concurrency.SessionOption) *concurrency.Session {
	s, err := concurrency.NewSession(scenario.Connect(*endpoint), options...)
	must(err, "session")
	return s
}

// givenUp makes a call on a new session, waits until it has a place in the queue, and cancels it.
func (p *place) givenUp(call func(ctx context.Context, s *concurrency.Session) error) error {
	option, answered := scenario.Answered()
	s, err := concurrency.NewSession(scenario.Connect(*endpoint, option))
	must(err, "session")
	ctx, cancel := context.WithCancel(p.ctx)
	ended := make(chan error, 1)
	go func() { ended <- call(ctx, s) }()
	scenario.Take(answered, "the place in the queue")
	check(scenario.Quiet(ended), "the wait is over at once")
	cancel()
	return scenario.Take(ended, "the call that is given up")
}

// ended reports whether the server no longer has the lease.
func (p *place) ended(lease clientv3.LeaseID) bool {
	left, err := p.c.TimeToLive(p.ctx, lease)
	must(err, "time to live")
	return left.TTL == -1
}

// waiting waits until there are n keys with a prefix.
func (p *place) waiting(prefix string, n int) {
	scenario.Until(fmt.Sprintf("%d keys below %s", n, prefix), func() bool { return len(scenario.Keys(p.ctx, p.c, prefix)) == n })
}

func main() {
	flag.Parse()
	prefix := scenario.Prefix("concurrency")
	all := map[string]func(context.Context){}
	for name, run := range map[string]func(*place){
		"lock: contention": lockContention, "lock: order": lockOrder, "lock: try": lockTry, "lock: handover": lockHandover,
		"lock: given up": lockGivenUp, "lock: session": lockSession, "election": election, "election: failover": electionFailover,
		"election: many": electionMany, "election: resumed": electionResumed, "stm: transfers": stmTransfers,
		"stm: conflicts": stmConflicts, "stm: own view": stmOwnView, "queue": queue, "priority queue": priorityQueue,
		"barrier": barrier, "double barrier": doubleBarrier, "read-write lock": readWriteLock,
		"lock: mixture": lockMixture, "election: mixture": electionMixture, "lock: service given up": serviceGivenUp,
	} {
		if strings.Contains(name, *only) {
			all[name] = func(ctx context.Context) {
				run(&place{ctx: ctx, c: scenario.Connect(*endpoint), prefix: prefix + name + "/"})
			}
		}
	}
	check(len(all) > 0, "no scenario is called %s", *only)
	scenario.Together(all)
	fmt.Printf("concurrency: %d scenarios passed, 0 failed\n", len(all))
}

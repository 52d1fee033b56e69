package main

import (
	"bufio"
	"context"
	"fmt"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	election3 "go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	lock3 "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"etchd/tests/compat/internal/scenario"
)

// way is one of the ways in which a client gets a lock or leads an election. It returns the client's key and a function that
// gives it up, or an error after which the client may try again.
type way func(p *place, name, value string) (key string, release func() error, err error)

// server returns a client of one of the servers, each of which gets its share.
func (p *place) server() *clientv3.Client {
	endpoints := strings.Split(*endpoint, ",")
	return scenario.Connect(endpoints[int(p.clients.Add(1))%len(endpoints)])
}

// patientTTL is long enough that no lease ends while the cluster has no leader, in seconds.
const patientTTL = 60

// held makes a call with a new session. The session ends if the call fails, so that nothing of it is left.
func (p *place) held(c *clientv3.Client, call func(s *concurrency.Session) error) error {
	s, err := concurrency.NewSession(c, concurrency.WithTTL(patientTTL))
	if err != nil {
		return err
	}
	if err = call(s); err != nil {
		_ = s.Close()
	}
	return err
}

var locks = map[string]way{
	"package": func(p *place, name, _ string) (string, func() error, error) {
		var m *concurrency.Mutex
		err := p.held(p.server(), func(s *concurrency.Session) error {
			m = concurrency.NewMutex(s, name)
			return m.Lock(p.ctx)
		})
		if err != nil {
			return "", nil, err
		}
		return m.Key(), func() error { return m.Unlock(p.ctx) }, nil
	},
	"service": func(p *place, name, _ string) (string, func() error, error) {
		c := p.server()
		service := lock3.NewLockClient(c.ActiveConnection())
		var got *lock3.LockResponse
		err := p.held(c, func(s *concurrency.Session) (err error) {
			got, err = service.Lock(p.ctx, &lock3.LockRequest{Name: []byte(name), Lease: int64(s.Lease())})
			return err
		})
		return string(got.GetKey()), func() error {
			_, err := service.Unlock(p.ctx, &lock3.UnlockRequest{Key: got.Key})
			return err
		}, err
	},
	"service without a lease": func(p *place, name, _ string) (string, func() error, error) {
		service := lock3.NewLockClient(p.server().ActiveConnection())
		got, err := service.Lock(p.ctx, &lock3.LockRequest{Name: []byte(name)})
		return string(got.GetKey()), func() error {
			_, err := service.Unlock(p.ctx, &lock3.UnlockRequest{Key: got.Key})
			return err
		}, err
	},
	"etcdctl": func(p *place, name, _ string) (string, func() error, error) { return p.run("lock", name) },
}

var elections = map[string]way{
	"package": func(p *place, name, value string) (string, func() error, error) {
		var e *concurrency.Election
		err := p.held(p.server(), func(s *concurrency.Session) error {
			e = concurrency.NewElection(s, name)
			return e.Campaign(p.ctx, value)
		})
		if err != nil {
			return "", nil, err
		}
		return e.Key(), func() error { return e.Resign(p.ctx) }, nil
	},
	"service": func(p *place, name, value string) (string, func() error, error) {
		c := p.server()
		service := election3.NewElectionClient(c.ActiveConnection())
		var got *election3.CampaignResponse
		err := p.held(c, func(s *concurrency.Session) (err error) {
			request := &election3.CampaignRequest{Name: []byte(name), Value: []byte(value), Lease: int64(s.Lease())}
			got, err = service.Campaign(p.ctx, request)
			return err
		})
		return string(got.GetLeader().GetKey()), func() error {
			_, err := service.Resign(p.ctx, &election3.ResignRequest{Leader: got.Leader})
			return err
		}, err
	},
	"etcdctl": func(p *place, name, value string) (string, func() error, error) { return p.run("elect", name, value) },
}

// run lets etcdctl hold a lock or lead an election until it gets a signal.
func (p *place) run(arguments ...string) (string, func() error, error) {
	process := exec.CommandContext(p.ctx, *etcdctl, append([]string{"--endpoints", *endpoint}, arguments...)...)
	output, err := process.StdoutPipe()
	must(err, "a pipe")
	must(process.Start(), "start etcdctl")
	key, err := bufio.NewReader(output).ReadString('\n')
	if err != nil {
		return "", nil, fmt.Errorf("etcdctl %v ends: %w", arguments, process.Wait())
	}
	return strings.TrimSpace(key), func() error {
		must(process.Process.Signal(syscall.SIGTERM), "a signal")
		if err := process.Wait(); err != nil {
			fmt.Printf("etcdctl %v ends late: %v\n", arguments, err)
		}
		return nil
	}, nil
}

// patiently makes a call. In a cluster whose leader may change, it makes the call again until it succeeds.
func patiently(what string, call func() error) {
	scenario.Until(what, func() bool {
		err := call()
		check(err == nil || strings.Contains(*endpoint, ","), "%s: %v", what, err)
		return err == nil
	})
}

// compete lets clients of all ways hold the same name in turn. There must never be two at once.
func (p *place) compete(ways map[string]way, name string, isOwn func(key, value string)) {
	const clients, rounds = 2, 3
	var inside atomic.Int32
	var group sync.WaitGroup
	for how, enter := range ways {
		for client := range clients {
			group.Add(1)
			go func() {
				defer group.Done()
				for round := range rounds {
					value := fmt.Sprintf("%s %d %d", how, client, round)
					var key string
					var release func() error
					patiently(value, func() (err error) {
						key, release, err = enter(p, name, value)
						return err
					})
					check(inside.Add(1) == 1, "%s: two hold %s", value, name)
					isOwn(key, value)
					check(inside.Add(-1) == 0, "%s: two hold %s", value, name)
					patiently(value, release)
				}
			}()
		}
	}
	group.Wait()
	p.waiting(name+"/", 0)
}

func lockMixture(p *place) {
	name := p.prefix + "lock"
	p.compete(locks, name, func(key, value string) {
		oldest := scenario.Keys(p.ctx, p.c, name+"/")[0]
		check(key == oldest, "%s holds %q, but %q is older", value, key, oldest)
	})
}

func electionMixture(p *place) {
	name := p.prefix + "election"
	service := election3.NewElectionClient(p.server().ActiveConnection())
	observed, err := service.Observe(p.ctx, &election3.LeaderRequest{Name: []byte(name)})
	must(err, "observe")
	p.compete(elections, name, func(_, value string) {
		var leader *election3.LeaderResponse
		patiently("leader", func() (err error) {
			leader, err = service.Leader(p.ctx, &election3.LeaderRequest{Name: []byte(name)})
			return err
		})
		check(string(leader.Kv.Value) == value, "%q leads, not %q", leader.Kv.Value, value)
		for {
			next, err := observed.Recv()
			must(err, "observe")
			if string(next.Kv.Value) == value {
				return
			}
		}
	})
}

// serviceGivenUp lets clients of the services go away while they wait, and checks what is left of them.
func serviceGivenUp(p *place) {
	name := p.prefix + "lock"
	c := p.server()
	service := lock3.NewLockClient(c.ActiveConnection())
	held, err := service.Lock(p.ctx, &lock3.LockRequest{Name: []byte(name)})
	must(err, "lock")
	left, err := p.c.Get(p.ctx, string(held.Key))
	must(err, "get")
	lease, err := p.c.TimeToLive(p.ctx, clientv3.LeaseID(left.Kvs[0].Lease))
	must(err, "time to live")
	check(lease.GrantedTTL == 60, "a lock without a lease lasts for %d seconds", lease.GrantedTTL)
	wait := func(ctx context.Context, lease clientv3.LeaseID) chan error {
		ended := make(chan error, 1)
		go func() {
			_, err := service.Lock(ctx, &lock3.LockRequest{Name: []byte(name), Lease: int64(lease)})
			ended <- err
		}()
		return ended
	}
	ctx, cancel := context.WithCancel(p.ctx)
	cancelled := wait(ctx, 0)
	p.waiting(name+"/", 2)
	cancel()
	check(status.Code(scenario.Take(cancelled, "the cancelled wait")) == codes.Canceled, "a cancelled wait ends")
	p.waiting(name+"/", 1)

	// A client whose lease ends while it waits must not get the lock.
	s := p.session()
	lost := wait(p.ctx, s.Lease())
	p.waiting(name+"/", 2)
	_, err = p.c.Revoke(p.ctx, s.Lease())
	must(err, "revoke")
	p.waiting(name+"/", 1)
	// etcd notices the loss only when it is the waiter's turn, so the answer is taken after that.
	_, err = service.Unlock(p.ctx, &lock3.UnlockRequest{Key: held.Key})
	must(err, "unlock")
	got := status.Convert(scenario.Take(lost, "the wait without a lease"))
	check(got.Code() == codes.Unknown && got.Message() == "mutex: session is expired", "a wait without a lease ends with %v", got)
	p.waiting(name+"/", 0)
}

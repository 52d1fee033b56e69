package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	"etchd/tests/compat/internal/scenario"
)

const (
	// The deadline of a request. One without an answer by then is in doubt.
	timeout = 2 * time.Second
	// For how long the last questions wait, when all faults are over.
	patience = time.Minute
	// All keys of the clients begin with this. Other programs may write other keys.
	prefix = "witness/"
)

// client is a connection to one member, or the one that knows all members and changes between them.
type client struct {
	*clientv3.Client
	number  int          // of its member; that of the client of all members is one more than the last
	watched atomic.Int64 // the revision up to which its lasting watch has come
}

// recorder runs the clients and collects what they see.
type recorder struct {
	members []*client
	clients []*client // the members, and the client of all

	working context.Context // ends when the clients shall begin nothing more
	workers sync.WaitGroup
	dice    uint64 // how many generators of random numbers were made
	serial  atomic.Int64

	// compacted is the highest revision of any compaction that was asked for.
	compacted atomic.Int64

	mutex   sync.Mutex
	history History
}

func connect(number int, endpoints ...string) *client {
	// By default gRPC waits for up to two minutes before it connects again, and would miss many faults.
	soon := grpc.ConnectParams{
		MinConnectTimeout: timeout,
		Backoff:           backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 1.5, Jitter: 0.2, MaxDelay: time.Second},
	}
	config := clientv3.Config{
		Endpoints: endpoints, Logger: zap.NewNop(), DialOptions: []grpc.DialOption{grpc.WithConnectParams(soon)},
		DialKeepAliveTime: 10 * time.Second, DialKeepAliveTimeout: 5 * time.Second,
	}
	var err error
	if *cacert != "" {
		config.TLS, err = transport.TLSInfo{TrustedCAFile: *cacert, CertFile: *cert, KeyFile: *key}.ClientConfig()
		scenario.Must(err, "read the certificates")
	}
	connected, err := clientv3.New(config)
	scenario.Must(err, "connect")
	return &client{Client: connected, number: number}
}

// within makes a call with a deadline.
func within[T any](limit time.Duration, call func(context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	return call(ctx)
}

// eventually repeats a question until the answer is yes, and returns false when the patience is at its end.
func eventually(ask func() bool) bool {
	for end := time.Now().Add(patience); !ask(); time.Sleep(100 * time.Millisecond) {
		if time.Now().After(end) {
			return false
		}
	}
	return true
}

// note changes the history.
func (r *recorder) note(change func(*History)) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	change(&r.history)
}

// unique returns a text that it never returns again.
func (r *recorder) unique() string { return fmt.Sprint(r.serial.Add(1)) }

// rest waits, and returns false as soon as the clients shall end.
func (r *recorder) rest(length time.Duration) bool {
	select {
	case <-r.working.Done():
		return false
	case <-time.After(length):
		return true
	}
}

func upTo(dice *rand.Rand, most time.Duration) time.Duration {
	return time.Duration(dice.Int64N(int64(most)))
}

// repeat starts a worker that does a step again and again. The pauses, which last `pause` on average, bound the
// load, so that several runs can share a small machine.
func (r *recorder) repeat(pause time.Duration, step func(*rand.Rand)) {
	r.dice++
	dice := rand.New(rand.NewPCG(*seed, r.dice))
	r.workers.Go(func() {
		for r.rest(upTo(dice, 2*pause)) {
			step(dice)
		}
	})
}

// noteStalls notes the times in which the machine was too busy to run this program.
func (r *recorder) noteStalls(*rand.Rand) {
	const nap, noticeable = 100 * time.Millisecond, 200 * time.Millisecond
	due := now().add(nap)
	time.Sleep(nap)
	if woke := now(); woke > due.add(noticeable) {
		r.note(func(h *History) { h.Stalls = append(h.Stalls, Span{due, woke}) })
	}
}

// revision returns the current revision of the cluster.
func (r *recorder) revision() (revision int64) {
	all := r.clients[len(r.members)]
	scenario.Check(eventually(func() bool {
		answer, err := within(timeout, func(ctx context.Context) (*clientv3.GetResponse, error) { return all.Get(ctx, prefix) })
		if err == nil {
			revision = answer.Header.Revision
		}
		return err == nil
	}), "the cluster does not answer a read")
	return revision
}

// clear deletes what an earlier run has left, and returns the revision after that.
func (r *recorder) clear() int64 {
	_, err := within(patience, func(ctx context.Context) (*clientv3.DeleteResponse, error) {
		return r.members[0].Delete(ctx, prefix, clientv3.WithPrefix())
	})
	scenario.Must(err, "delete the keys of an earlier run")
	return r.revision()
}

func (r *recorder) start() {
	r.repeat(time.Millisecond, r.noteStalls)
	for _, c := range r.clients {
		c.watched.Store(r.history.First)
		go r.watchForGood(c)
		r.repeat(3*time.Second, func(dice *rand.Rand) { r.replay(c, dice) })
		r.useRegisters(c)
	}
	if *onlyKeys {
		return
	}
	r.repeat(3*time.Second, r.compact)
	r.repeat(3*time.Second, func(*rand.Rand) { r.askHashes(r.watchedByAny(), timeout) })
	for range contenders {
		r.repeat(300*time.Millisecond, r.takeTurn)
	}
	for _, c := range r.members {
		for range briefLeases {
			r.repeat(300*time.Millisecond, func(dice *rand.Rand) { r.neglectLease(c, dice) })
		}
		for range steadyLeases {
			r.repeat(renewalPause/2, func(*rand.Rand) { r.keepLease(c) })
		}
	}
}

// finish asks the last questions. What does not come in time is missing in the history, and the checkers say so.
func (r *recorder) finish() {
	r.awaitEndOfLeases()
	last := r.revision()
	contents := make([]Content, len(r.members))
	var members sync.WaitGroup
	for _, c := range r.members {
		members.Go(func() { contents[c.number] = readContent(c, last) })
	}
	members.Wait()
	eventually(func() bool { return r.askHashes(last, patience) })
	eventually(func() bool {
		for _, c := range r.clients {
			if c.watched.Load() < last {
				return false
			}
		}
		return true
	})
	r.note(func(h *History) { h.Last, h.Contents = last, contents })
}

func record(path string) {
	working, stop := context.WithCancel(context.Background())
	r := &recorder{working: working, history: History{Lenient: *lenient, OnlyKeys: *onlyKeys}}
	all := strings.Split(*endpoints, ",")
	for number, endpoint := range all {
		r.clients = append(r.clients, connect(number, endpoint))
	}
	r.clients = append(r.clients, connect(len(all), all...))
	r.members = r.clients[:len(all)]
	r.history.First = r.clear()
	r.start()
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); fmt.Println("noted") {
		phase := Phase{Begin: now()}
		scenario.Must(json.Unmarshal(lines.Bytes(), &phase), "read a phase")
		r.note(func(h *History) { h.Phases = append(h.Phases, phase) })
	}
	stop()
	r.workers.Wait()
	r.finish()
	r.note(func(h *History) { h.write(path) })
}

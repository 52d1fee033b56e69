package main

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	electionpb "go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	lockpb "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
)

const (
	// What the names of the two locks and of the two elections begin with.
	lock     = prefix + "lock"
	election = prefix + "election"
	// So many clients compete for the four. During a fault many of them wait for a member that is gone.
	contenders = 10
	// In seconds. It is short, because others wait for so long when a holder can't give the lock back.
	holderTTL = 3
	// A client gives up after so many calls.
	callsMax = 8
)

// Turn is the time from a yes of Lock or Campaign until the client gives back what it got. Each turn has a lease of
// its own, so nobody else has a reason to delete its key.
type Turn struct {
	Name   string
	Key    string
	Calls  int // all but the last have failed or timed out
	Begin  Moment
	Told   int64 // the revision by which the holder would fence its writes
	Proofs []Proof
}

// Proof is what a transaction has found during a turn, while the lease was certainly there.
type Proof struct {
	Revision int64
	IsThere  bool   // the key of the turn
	Oldest   string // the key that holds the lock
}

func (t Turn) String() string {
	return fmt.Sprintf("%s, which call %d got at %v with the revision %d,", t.Key, t.Calls, t.Begin, t.Told)
}

// takeTurn competes for a lock or an election. It often changes the member. Most of its calls have
// deadlines from a millisecond to a second, so that they end at every step. It repeats them with the same lease.
func (r *recorder) takeTurn(dice *rand.Rand) {
	anyone := func() *client { return r.clients[dice.IntN(len(r.clients))] }
	home := anyone()
	lease, err := grant(home, holderTTL)
	if err != nil {
		return
	}
	alive, abandon := context.WithCancel(context.Background())
	defer abandon()
	renewals, err := home.KeepAlive(alive, lease.ID)
	if err != nil {
		return
	}
	go func() {
		for range renewals {
		}
	}()
	turn, c := Turn{Name: fmt.Sprint([]string{lock, election}[dice.IntN(2)], dice.IntN(2))}, home
	defer func() { revoke(c, lease.ID) }()
	var giveBack func(context.Context) (any, error)
	for giveBack == nil {
		if turn.Calls++; turn.Calls > callsMax || r.working.Err() != nil {
			return
		}
		if dice.IntN(3) == 0 {
			c = anyone()
		}
		deadline := 3 * time.Second
		if dice.IntN(5) < 3 {
			deadline = time.Duration(float64(time.Millisecond) * math.Pow(1000, dice.Float64()))
		}
		giveBack = turn.call(c, lease.ID, deadline)
	}
	turn.Begin = now()
	// What an earlier call does to the key may come late. Some turns are long enough to outlast a fault.
	pauses := []time.Duration{0, upTo(dice, 150*time.Millisecond)}
	if dice.IntN(25) == 0 {
		pauses = append(pauses, upTo(dice, 4*time.Second))
	}
	for _, pause := range pauses {
		r.rest(pause)
		turn.prove(c, lease.ID)
	}
	r.note(func(h *History) { h.Turns = append(h.Turns, turn) })
	// If this fails, the end of the lease does the same.
	_, _ = within(timeout, giveBack)
}

// call calls Lock or Campaign once. After a yes it returns the request that ends the turn, and otherwise nil.
func (t *Turn) call(c *client, lease clientv3.LeaseID, deadline time.Duration) func(context.Context) (any, error) {
	ctx, cancel := context.WithTimeout(context.Background(), deadline)
	defer cancel()
	if strings.HasPrefix(t.Name, lock) {
		service := lockpb.NewLockClient(c.ActiveConnection())
		answer, err := service.Lock(ctx, &lockpb.LockRequest{Name: []byte(t.Name), Lease: int64(lease)})
		if err != nil {
			return nil
		}
		t.Key, t.Told = string(answer.Key), answer.Header.Revision
		return func(ctx context.Context) (any, error) {
			return service.Unlock(ctx, &lockpb.UnlockRequest{Key: answer.Key})
		}
	}
	service := electionpb.NewElectionClient(c.ActiveConnection())
	answer, err := service.Campaign(ctx, &electionpb.CampaignRequest{Name: []byte(t.Name), Lease: int64(lease), Value: []byte("me")})
	if err != nil {
		return nil
	}
	t.Key, t.Told = string(answer.Leader.Key), answer.Leader.Rev
	return func(ctx context.Context) (any, error) {
		return service.Resign(ctx, &electionpb.ResignRequest{Leader: answer.Leader})
	}
}

// prove looks at the keys of the lock. The put makes the transaction fail if the lease has ended.
func (t *Turn) prove(c *client, lease clientv3.LeaseID) {
	answer, err := within(timeout, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return c.Txn(ctx).Then(
			clientv3.OpGet(t.Key),
			clientv3.OpGet(t.Name+"/", clientv3.WithFirstCreate()...),
			clientv3.OpPut(fmt.Sprintf("%sholder/%x", prefix, lease), "holds", clientv3.WithLease(lease)),
		).Commit()
	})
	if err != nil {
		return
	}
	proof := Proof{Revision: answer.Header.Revision, IsThere: len(answer.Responses[0].GetResponseRange().Kvs) > 0}
	for _, pair := range answer.Responses[1].GetResponseRange().Kvs {
		proof.Oldest = string(pair.Key)
	}
	t.Proofs = append(t.Proofs, proof)
}

// checkLocks checks that a client that was told yes has the oldest key for as long as its lease lasts, however
// often it has called, and that successive holders are told rising revisions.
func checkLocks(h *History, v *verdict) {
	if h.OnlyKeys {
		return
	}
	var held []Turn
	for _, turn := range h.Turns {
		if len(turn.Proofs) == 0 {
			continue
		}
		v.count("turns at locks", 1)
		if turn.Calls > 1 && h.Lenient {
			v.count("turns excused by repeated calls", 1)
			continue
		} else if turn.Calls > 1 {
			v.count("turns after repeated calls", 1)
		}
		lost := slices.IndexFunc(turn.Proofs, func(proof Proof) bool { return proof.Oldest != turn.Key })
		if lost < 0 {
			held = append(held, turn)
		} else if proof := turn.Proofs[lost]; proof.IsThere {
			v.complain("%v stands behind %s at revision %d", turn, proof.Oldest, proof.Revision)
		} else {
			v.complain("%v is gone at revision %d, though its lease is there", turn, proof.Revision)
		}
	}
	slices.SortFunc(held, func(a, b Turn) int { return cmp.Compare(a.Proofs[0].Revision, b.Proofs[0].Revision) })
	previous := map[string]Turn{}
	for _, turn := range held {
		if before := previous[turn.Name]; turn.Told <= before.Told {
			v.complain("%v follows %v but its revision is not higher", turn, before)
		}
		previous[turn.Name] = turn
	}
	v.require("turns at locks")
}

package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	leasePrefix = prefix + "lease/"
	// Each member has this many clients that renew a lease late, or not at all.
	briefLeases = 3
	// Each member has this many clients that renew a lease all the time.
	steadyLeases = 15
	// In seconds. It is ten election timeouts, after which a healthy majority has to work again.
	steadyTTL    = 10
	renewalPause = 2 * time.Second
)

// Lease is the life of a lease with one key, whose client uses one member.
type Lease struct {
	ID       clientv3.LeaseID
	Member   int
	TTL      time.Duration
	IsSteady bool
	Renewals int
	Renewed  Moment // when the last acknowledged grant or renewal was sent
	Missed   Moment // when a renewal was told that the lease is gone
	Released Moment // when the client began to revoke it
}

func (l Lease) key() string { return fmt.Sprintf("%s%x", leasePrefix, l.ID) }

func (l Lease) String() string {
	return fmt.Sprintf("the lease %x of %v at member %d, last renewed at %v,", l.ID, l.TTL, l.Member, l.Renewed)
}

func grant(c *client, seconds int64) (*Lease, error) {
	sent := now()
	answer, err := within(timeout, func(ctx context.Context) (*clientv3.LeaseGrantResponse, error) { return c.Grant(ctx, seconds) })
	if err != nil {
		return nil, err
	}
	return &Lease{ID: answer.ID, Member: c.number, TTL: time.Duration(answer.TTL) * time.Second, Renewed: sent}, nil
}

// attach puts the key, by whose deletion the watches show the end of the lease. Renewals show it if this fails.
func (l *Lease) attach(c *client) {
	_, _ = within(timeout, func(ctx context.Context) (*clientv3.PutResponse, error) {
		return c.Put(ctx, l.key(), "leased", clientv3.WithLease(l.ID))
	})
}

// renew returns whether the renewal was acknowledged.
func (l *Lease) renew(c *client) bool {
	sent := now()
	_, err := within(timeout, func(ctx context.Context) (*clientv3.LeaseKeepAliveResponse, error) { return c.KeepAliveOnce(ctx, l.ID) })
	if err == nil {
		l.Renewed, l.Renewals = sent, l.Renewals+1
	} else if errors.Is(err, rpctypes.ErrLeaseNotFound) {
		l.Missed = now()
	}
	return err == nil
}

// revoke may fail. The lease then ends by itself.
func revoke(c *client, id clientv3.LeaseID) {
	_, _ = within(timeout, func(ctx context.Context) (*clientv3.LeaseRevokeResponse, error) { return c.Revoke(ctx, id) })
}

// neglectLease renews a short lease a few times, also just before and just after its end, and then abandons it.
func (r *recorder) neglectLease(c *client, dice *rand.Rand) {
	lease, err := grant(c, 2+dice.Int64N(3))
	if err != nil {
		return
	}
	lease.attach(c)
	for left := dice.IntN(4); left > 0 && lease.Missed == 0 && r.rest(upTo(dice, lease.TTL*11/10)); left-- {
		lease.renew(c)
	}
	r.note(func(h *History) { h.Leases = append(h.Leases, *lease) })
}

// keepLease renews a lease until it is gone or the clients end.
func (r *recorder) keepLease(c *client) {
	lease, err := grant(c, steadyTTL)
	if err != nil {
		return
	}
	lease.IsSteady = true
	lease.attach(c)
	for pause := renewalPause; lease.Missed == 0 && r.rest(pause); {
		if pause = renewalPause; !lease.renew(c) {
			pause /= 4
		}
	}
	lease.Released = now()
	revoke(c, lease.ID)
	r.note(func(h *History) { h.Leases = append(h.Leases, *lease) })
}

func (r *recorder) awaitEndOfLeases() {
	eventually(func() bool {
		answer, err := within(timeout, func(ctx context.Context) (*clientv3.GetResponse, error) {
			return r.members[0].Get(ctx, leasePrefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
		})
		return err == nil && answer.Count == 0
	})
}

// checkLeases checks that no lease ends before its time, that none ends whose client renews it at a member of a
// healthy majority, and that all end in the end.
func checkLeases(h *History, v *verdict) {
	if h.OnlyKeys {
		return
	}
	deleted := map[string]Moment{}
	for _, report := range h.Reports {
		for _, event := range report.Events {
			if event.Version == 0 && deleted[event.Key] == 0 {
				deleted[event.Key] = report.At
			}
		}
	}
	for _, lease := range h.Leases {
		v.count("leases", 1)
		v.count("renewals", lease.Renewals)
		if slices.ContainsFunc(h.Contents, func(content Content) bool { return content[lease.key()] != "" }) {
			v.complain("%v never ends", lease)
		}
		// The lease has ended before the first sign of it.
		ended := deleted[lease.key()]
		if ended == 0 || lease.Missed != 0 && lease.Missed < ended {
			ended = lease.Missed
		}
		if ended != 0 && (lease.Released == 0 || ended < lease.Released) {
			checkEnd(h, lease, ended, v)
		}
	}
	v.require("leases", "renewals")
}

func checkEnd(h *History, lease Lease, ended Moment, v *verdict) {
	span := Span{min(lease.Renewed, ended), ended}
	phases := h.during(span)
	wasInTrouble := func(phase Phase) bool { return !slices.Contains(phase.Healthy, lease.Member) }
	switch {
	case slices.ContainsFunc(phases, func(phase Phase) bool { return phase.Sleeper }):
		v.count("ends of leases excused by a sleeping etcd", 1)
	case ended < lease.Renewed.add(lease.TTL):
		v.complain("%v has ended early, before %v", lease, ended)
	case !lease.IsSteady || len(phases) == 0 || slices.ContainsFunc(phases, wasInTrouble):
		v.count("expired leases", 1)
	case h.stalled(span) > lease.TTL/5:
		v.count("ends of leases excused by a stalled machine", 1)
	default:
		v.complain("%v has ended before %v, though its client went on renewing it in a healthy majority", lease, ended)
	}
}

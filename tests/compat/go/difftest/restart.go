package main

import (
	"fmt"
	"maps"
	"slices"
	"syscall"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// runRestart restarts both servers on their data. The oracle always stops cleanly, because it runs without fsync.
func (p *pair) runRestart(op *Op) []diff {
	for _, n := range slices.Sorted(maps.Keys(p.streams)) {
		if diffs := p.runWatchClose(&Op{Stream: n}); len(diffs) > 0 {
			return diffs
		}
	}

	both(p, func(s *side) error {
		s.close()
		signal := syscall.SIGTERM
		if op.Kill && s == p.b {
			signal = syscall.SIGKILL
		}
		s.process.Process.Signal(signal)
		<-s.exited
		return nil
	})
	// The kernel ends a server with the thread that started it, so this one starts both.
	ea, eb := p.a.launch(), p.b.launch()
	if ea == nil && eb == nil {
		ea, eb = both(p, func(s *side) error { return s.open(p.events) })
	}
	if ea != nil || eb != nil {
		return []diff{{"restart", fmt.Sprint(ea), fmt.Sprint(eb)}}
	}

	// Leases are listed by their remaining time, which is now equal for equal TTLs. Renewals put them in order again.
	for _, id := range slices.Sorted(maps.Keys(p.leases)) {
		for _, step := range []Op{
			newOp(kindTimeToLive, &pb.LeaseTimeToLiveRequest{ID: id, Keys: true}),
			newOp(kindKeepAlive, &pb.LeaseKeepAliveRequest{ID: id}),
		} {
			if diffs := p.run(&step); len(diffs) > 0 {
				return diffs
			}
		}
	}
	p.last = lastStep{}
	return nil
}

package main

import (
	"context"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// Hash is a member's answer to HashKV. It covers the revisions from the last compaction to the one asked for.
type Hash struct {
	Member    int
	Compacted int64
	Revision  int64
	Hash      uint32
}

// askHashes asks all members for their hash at a revision. It returns whether all of them have answered about the
// same revisions.
func (r *recorder) askHashes(revision int64, limit time.Duration) bool {
	answersByCompaction := map[int64]int{}
	var members sync.WaitGroup
	for _, c := range r.members {
		members.Go(func() {
			answer, err := within(limit, func(ctx context.Context) (*pb.HashKVResponse, error) {
				return pb.NewMaintenanceClient(c.ActiveConnection()).HashKV(ctx, &pb.HashKVRequest{Revision: revision})
			})
			if err == nil {
				r.note(func(h *History) {
					h.Hashes = append(h.Hashes, Hash{c.number, answer.CompactRevision, revision, answer.Hash})
					answersByCompaction[answer.CompactRevision]++
				})
			}
		})
	}
	members.Wait()
	for _, count := range answersByCompaction {
		if count == len(r.members) {
			return true
		}
	}
	return false
}

// checkHashes checks that hashes of the same revisions are equal, and that the last ones of all members are among
// them.
func checkHashes(h *History, v *verdict) {
	first, members, isComplete := map[[2]int64]Hash{}, map[[2]int64]map[int]bool{}, false
	for _, hash := range h.Hashes {
		covered := [2]int64{hash.Compacted, hash.Revision}
		if other, ok := first[covered]; !ok {
			first[covered], members[covered] = hash, map[int]bool{}
		} else if v.count("hashes compared", 1); hash.Hash != other.Hash {
			v.complain("the hashes %+v and %+v differ", other, hash)
		}
		members[covered][hash.Member] = true
		isComplete = isComplete || hash.Revision == h.Last && len(members[covered]) == len(h.Contents)
	}
	if !isComplete {
		v.complain("not all members have a hash for the last revision and the same compaction")
	}
}

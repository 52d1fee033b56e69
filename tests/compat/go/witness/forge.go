package main

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"etchd/tests/compat/internal/scenario"
)

// forgery changes a history as a faulty server would have. The checker has to make a complaint with these words.
type forgery struct {
	checker, words string
	change         func(*History)
}

// last returns the last item that fits.
func last[T any](items []T, fits func(T) bool) *T {
	for i := len(items) - 1; i >= 0; i-- {
		if fits(items[i]) {
			return &items[i]
		}
	}
	scenario.Check(false, "the history has no %T that can be falsified", *new(T))
	return nil
}

// overwrite returns an acknowledged put that has replaced a value.
func overwrite(h *History) *Operation {
	return last(h.Operations, func(op Operation) bool { return op.Kind == put && op.Wrote && op.Found != "" })
}

// readStale adds a read that begins after a put, and finds what was there before it.
func readStale(h *History) {
	put := overwrite(h)
	read := Operation{Span: Span{put.End + 1, put.End + 2}, Kind: get, Key: put.Key, Found: put.Found, Revision: put.Revision - 1}
	h.Operations = append(h.Operations, read)
}

// someEvents returns a report of the first client's lasting watch that is not its last one.
func someEvents(h *History) *Report {
	return last(h.Reports, func(report Report) bool {
		return report.Watch == lastingWatch(0) && report.Events != nil && report.Events[len(report.Events)-1].Revision < h.Last
	})
}

// hold adds a turn that has begun at its first call.
func hold(h *History, told int64, proof Proof) {
	h.Turns = append(h.Turns, Turn{Name: lock, Key: "holder", Calls: 1, Begin: now(), Told: told, Proofs: []Proof{proof}})
}

// endLease adds a lease that was found missing some time after its renewal, in a healthy cluster.
func endLease(h *History, after time.Duration) {
	renewed := now()
	h.Phases = append(h.Phases, Phase{Begin: renewed - 1, Healthy: []int{0, 1, 2}})
	h.Leases = append(h.Leases, Lease{TTL: steadyTTL * time.Second, IsSteady: true, Renewed: renewed, Missed: renewed.add(after)})
}

var forgeries = []forgery{
	{"registers", "no order explains", readStale},
	{"registers", "no order explains", func(h *History) {
		last(h.Operations, func(op Operation) bool { return op.Kind == swap && op.Wrote }).Expected = "other"
	}},
	{"revisions", "is stale", readStale},
	{"revisions", "should have found", func(h *History) {
		last(h.Operations, func(op Operation) bool { return op.Kind == staleGet && !op.isInDoubt() }).Found = "other"
	}},
	{"revisions", "before it began", func(h *History) {
		op := overwrite(h)
		op.Begin, op.Revision = now(), 0
	}},
	{"writes", "and is lost", func(h *History) { overwrite(h).Value = "other" }},
	{"writes", "nobody asked for", func(h *History) { overwrite(h).Value = "other" }},
	{"writes", "was denied, and done", func(h *History) { overwrite(h).Wrote = false }},
	{"writes", "more than once", func(h *History) {
		op := overwrite(h)
		h.Reports = append(h.Reports, Report{Events: []Event{{Revision: h.Last + 1, Key: op.Key, Value: op.Value}}})
	}},
	{"writes", "was written last", func(h *History) { delete(h.Contents[1], overwrite(h).Key) }},
	{"writes", "was never written", func(h *History) { h.Contents[1][prefix+"other"] = "other" }},
	{"writes", "does not answer", func(h *History) { h.Contents[1] = nil }},
	{"watches", "misses the revisions", func(h *History) { someEvents(h).Events = nil }},
	{"watches", "goes back", func(h *History) { h.Reports = append(h.Reports, *someEvents(h)) }},
	{"watches", "another one has", func(h *History) { someEvents(h).Events[0].Version++ }},
	{"watches", "before it has told", func(h *History) {
		report := someEvents(h)
		report.Progress = report.Events[0].Revision
	}},
	{"watches", "ends for a compaction", func(h *History) { someEvents(h).Compacted = h.First }},
	{"watches", "never gets to", func(h *History) { h.Last += 1000 }},
	{"locks", "is gone", func(h *History) { hold(h, 5, Proof{Revision: 6}) }},
	{"locks", "stands behind", func(h *History) { hold(h, 5, Proof{6, true, "other"}) }},
	{"locks", "is not higher", func(h *History) {
		hold(h, 5, Proof{6, true, "holder"})
		hold(h, 4, Proof{8, true, "holder"})
	}},
	{"locks", "has no turns", func(h *History) { h.Turns = nil }},
	{"leases", "has ended early", func(h *History) { endLease(h, (steadyTTL-1)*time.Second) }},
	{"leases", "in a healthy majority", func(h *History) { endLease(h, (steadyTTL+1)*time.Second) }},
	{"leases", "never ends", func(h *History) { h.Contents[1][h.Leases[0].key()] = "leased" }},
	{"hashes", "differ", func(h *History) { h.Hashes[len(h.Hashes)-1].Hash++ }},
	{"hashes", "not all members", func(h *History) {
		h.Hashes = slices.DeleteFunc(h.Hashes, func(hash Hash) bool { return hash.Member == 1 })
	}},
}

// forge prints the complaint about each forgery, and returns whether all were found out.
func forge(path string) bool {
	areAllFound := true
	for _, f := range forgeries {
		h := readHistory(path)
		fits := func(complaint string) bool { return strings.Contains(complaint, f.words) }
		before := check(f.checker, h).Complaints
		f.change(h)
		after := slices.DeleteFunc(check(f.checker, h).Complaints, func(text string) bool { return slices.Contains(before, text) })
		if found := slices.IndexFunc(after, fits); found >= 0 {
			fmt.Printf("found out by %s: %s\n", f.checker, after[found])
		} else {
			fmt.Printf("NOT FOUND OUT by %s: %q is not among %q\n", f.checker, f.words, after)
			areAllFound = false
		}
	}
	return areAllFound
}

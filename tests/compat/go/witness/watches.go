package main

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sort"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// A replay starts at most this many revisions in the past.
	replayed = 200
	// A compaction leaves at most this many revisions. A member that was away for long has missed more.
	uncompacted = 1500
)

// Report is one thing that happened on a watch. All watches are of all keys, so every revision has to come.
type Report struct {
	Watch     string
	At        Moment
	From      int64   `json:",omitempty"` // the watch begins, or begins again, at this revision
	Events    []Event `json:",omitempty"`
	Progress  int64   `json:",omitempty"`
	Compacted int64   `json:",omitempty"` // the watch ends, because what lies before this revision is gone
}

// Event is a change of a key. A deletion has no version.
type Event struct {
	Revision int64
	Key      string
	Value    string `json:",omitempty"`
	Version  int64  `json:",omitempty"`
	Created  int64  `json:",omitempty"`
	Lease    int64  `json:",omitempty"`
}

func (r *recorder) report(report Report) {
	report.At = now()
	r.note(func(h *History) { h.Reports = append(h.Reports, report) })
}

// watch reports from the revision `from` on, until it has seen `until` or ends otherwise. Meanwhile the official
// client resumes it after each loss of the connection. It calls `reached` with the revision up to which it is done.
func (r *recorder) watch(ctx context.Context, c *client, name string, from, until int64, reached func(int64)) {
	ctx, cancel := context.WithCancel(ctx)
	// A request for progress concerns a whole stream, so each watch has its own.
	stream := clientv3.NewWatcher(c.Client)
	defer stream.Close()
	defer cancel()
	r.report(Report{Watch: name, From: from})
	answers := stream.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(from))
	go func() {
		for time.Sleep(time.Second); ctx.Err() == nil && stream.RequestProgress(ctx) == nil; {
			time.Sleep(time.Second)
		}
	}()
	for answer := range answers {
		switch {
		case answer.CompactRevision != 0:
			r.report(Report{Watch: name, Compacted: answer.CompactRevision})
			reached(answer.CompactRevision - 1)
		case answer.Err() != nil:
			return
		case answer.IsProgressNotify():
			r.report(Report{Watch: name, Progress: answer.Header.Revision})
		case len(answer.Events) > 0:
			var events []Event
			for _, event := range answer.Events {
				pair := event.Kv
				events = append(events, Event{
					pair.ModRevision, string(pair.Key), short(pair.Value), pair.Version, pair.CreateRevision, pair.Lease,
				})
			}
			r.report(Report{Watch: name, Events: events})
			last := events[len(events)-1].Revision
			if reached(last); last >= until {
				return
			}
		}
	}
}

func lastingWatch(client int) string { return fmt.Sprint("of client ", client) }

// watchForGood keeps a watch that goes on where the last one has ended.
func (r *recorder) watchForGood(c *client) {
	for ; ; time.Sleep(200 * time.Millisecond) {
		r.watch(context.Background(), c, lastingWatch(c.number), c.watched.Load()+1, math.MaxInt64, c.watched.Store)
	}
}

// replay watches a piece of the past.
func (r *recorder) replay(c *client, dice *rand.Rand) {
	ctx, cancel := context.WithTimeout(r.working, 10*time.Second)
	defer cancel()
	if until := c.watched.Load(); until > r.history.First {
		from := max(r.history.First+1, until-dice.Int64N(replayed))
		r.watch(ctx, c, fmt.Sprintf("%s of client %d", r.unique(), c.number), from, until, func(int64) {})
	}
}

// watchedByAny returns the revision of the watch that is furthest.
func (r *recorder) watchedByAny() (revision int64) {
	for _, c := range r.clients {
		revision = max(revision, c.watched.Load())
	}
	return revision
}

// compact compacts only what some watch has reported, so that the history has every revision.
func (r *recorder) compact(dice *rand.Rand) {
	revision := r.watchedByAny() - 1 - dice.Int64N(uncompacted)
	if revision > r.compacted.Load() {
		r.compacted.Store(revision)
		c := r.clients[dice.IntN(len(r.clients))]
		// It may fail. The checkers do not depend on it.
		_, _ = within(timeout, func(ctx context.Context) (*clientv3.CompactResponse, error) { return c.Compact(ctx, revision) })
	}
}

// byRevision splits events into those of each revision.
func byRevision(events []Event) (groups [][]Event) {
	for len(events) > 0 {
		length := 1
		for length < len(events) && events[length].Revision == events[0].Revision {
			length++
		}
		groups, events = append(groups, events[:length]), events[length:]
	}
	return groups
}

// checkWatches checks that each watch has reported every revision once, whole and in order, that all have reported
// the same, and that no notice of progress has overtaken an event.
func checkWatches(h *History, v *verdict) {
	next, first := map[string]int64{}, map[int64][]Event{}
	for _, report := range h.Reports {
		name := report.Watch
		switch {
		case report.From != 0:
			next[name] = report.From
		case report.Progress != 0:
			v.count("notices of progress", 1)
			if report.Progress >= next[name] {
				v.complain("the watch %s claims revision %d before it has told of %d", name, report.Progress, next[name])
			}
		case report.Compacted != 0:
			v.count("compacted watches", 1)
			if report.Compacted <= next[name] {
				v.complain("the watch %s needs revision %d, and ends for a compaction at %d", name, next[name], report.Compacted)
			}
		}
		for _, events := range byRevision(report.Events) {
			v.count("events", len(events))
			revision := events[0].Revision
			if revision < next[name] {
				v.complain("the watch %s goes back to revision %d at %v, where %d is next", name, revision, report.At, next[name])
			} else if revision > next[name] {
				v.complain("the watch %s misses the revisions from %d to %d at %v", name, next[name], revision-1, report.At)
			}
			if first[revision] == nil {
				first[revision] = events
			} else if !slices.Equal(events, first[revision]) {
				v.complain("the watch %s has %+v, and another one has %+v", name, events, first[revision])
			}
			next[name] = revision + 1
		}
	}
	for client := range len(h.Contents) + 1 {
		if name := lastingWatch(client); next[name] <= h.Last {
			v.complain("the watch %s never gets to revision %d, and the last one is %d", name, next[name], h.Last)
		}
	}
	v.require("events")
}

// told has the events of each key in their order, as the watches have reported them.
type told map[string][]Event

func (h *History) told() told {
	all, isKnown := told{}, map[Event]bool{}
	for _, report := range h.Reports {
		for _, event := range report.Events {
			if !isKnown[event] {
				isKnown[event] = true
				all[event.Key] = append(all[event.Key], event)
			}
		}
	}
	for _, events := range all {
		slices.SortFunc(events, func(a, b Event) int { return cmp.Compare(a.Revision, b.Revision) })
	}
	return all
}

// valueAt returns the value of a key at a revision. It is empty if the key does not exist then.
func (t told) valueAt(key string, revision int64) string {
	events := t[key]
	if count := sort.Search(len(events), func(i int) bool { return events[i].Revision > revision }); count > 0 {
		return events[count-1].Value
	}
	return ""
}

// revisionsOf returns the revisions that have written a value to a key.
func (t told) revisionsOf(key, value string) (revisions []int64) {
	for _, event := range t[key] {
		if event.Value == value {
			revisions = append(revisions, event.Revision)
		}
	}
	return revisions
}

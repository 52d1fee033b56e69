package main

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sort"
	"sync"
	"time"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// There are so few registers that most operations compete with others for theirs.
	registers = 5
	// After this time the clients move on to new registers, which keeps each of Porcupine's searches short.
	registerLife = 10 * time.Second
	// Porcupine's time for one register. Its search is exponential at worst.
	searchTime = 20 * time.Second
)

// The kinds of operations.
const (
	put      = "put"
	swap     = "swap"
	get      = "get"
	staleGet = "stale get"
)

// Operation is a request for a register. None is repeated. The value of a register that does not exist is empty.
type Operation struct {
	Span
	Kind     string
	Client   int
	Key      string
	Value    string `json:",omitempty"` // what it writes; no other operation writes the same
	Expected string `json:",omitempty"` // a swap writes if it finds this
	Revision int64  `json:",omitempty"` // of the answer; without one the operation is in doubt
	Wrote    bool   `json:",omitempty"`
	Found    string `json:",omitempty"` // the value that it read or replaced
	Error    string `json:",omitempty"`
}

func (op Operation) isInDoubt() bool { return op.Revision == 0 }

func (op Operation) String() string {
	return fmt.Sprintf("the %s %q of %s by client %d from %v to %v, which found %q at revision %d",
		op.Kind, op.Value, op.Key, op.Client, op.Begin, op.End, op.Found, op.Revision)
}

// lastValues has the last value that any client has seen in each register, which swaps expect.
var lastValues sync.Map

// useRegisters begins operations whether earlier ones were answered or not, so that many are under way at a fault.
func (r *recorder) useRegisters(c *client) {
	kinds := []string{put, put, put, put, swap, swap, get, get, get, staleGet}
	r.repeat(*every, func(dice *rand.Rand) {
		op := Operation{Kind: kinds[dice.IntN(len(kinds))], Client: c.number}
		op.Key = fmt.Sprintf("%sregister/%d/%d", prefix, time.Since(began)/registerLife, dice.IntN(registers))
		if op.Kind == put || op.Kind == swap {
			op.Value = r.unique()
		}
		if last, ok := lastValues.Load(op.Key); ok && op.Kind == swap {
			op.Expected = last.(string)
		}
		r.workers.Go(func() {
			op.Begin = now()
			err := op.send(c)
			op.End = now()
			switch {
			case err != nil:
				op.Error = err.Error()
			case op.Wrote:
				lastValues.Store(op.Key, op.Value)
			default:
				lastValues.Store(op.Key, op.Found)
			}
			r.note(func(h *History) { h.Operations = append(h.Operations, op) })
		})
	})
}

func valueOf(pairs ...*mvccpb.KeyValue) string {
	if len(pairs) == 0 || pairs[0] == nil {
		return ""
	}
	return short(pairs[0].Value)
}

// send makes the request and fills in the answer.
func (op *Operation) send(c *client) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	switch op.Kind {
	case put:
		answer, err := c.Put(ctx, op.Key, op.Value, clientv3.WithPrevKV())
		if err != nil {
			return err
		}
		op.Revision, op.Wrote, op.Found = answer.Header.Revision, true, valueOf(answer.PrevKv)
	case swap:
		isExpected := clientv3.Compare(clientv3.Value(op.Key), "=", op.Expected)
		if op.Expected == "" {
			isExpected = clientv3.Compare(clientv3.Version(op.Key), "=", 0)
		}
		read, write := clientv3.OpGet(op.Key), clientv3.OpPut(op.Key, op.Value)
		answer, err := c.Txn(ctx).If(isExpected).Then(read, write).Else(read).Commit()
		if err != nil {
			return err
		}
		op.Revision, op.Wrote = answer.Header.Revision, answer.Succeeded
		op.Found = valueOf(answer.Responses[0].GetResponseRange().Kvs...)
	default:
		var options []clientv3.OpOption
		if op.Kind == staleGet {
			options = append(options, clientv3.WithSerializable())
		}
		answer, err := c.Get(ctx, op.Key, options...)
		if err != nil {
			return err
		}
		op.Revision, op.Found = answer.Header.Revision, valueOf(answer.Kvs...)
	}
	return nil
}

// register is the model for Porcupine. Its state is the value, and its input is the whole Operation.
var register = porcupine.Model{
	Init: func() any { return "" },
	Step: func(state, input, _ any) (bool, any) {
		value, op := state.(string), input.(Operation)
		switch {
		case op.isInDoubt(): // only those that are known to have written get here
			return op.Kind == put || value == op.Expected, op.Value
		case op.Found != value, op.Kind == swap && op.Wrote != (value == op.Expected):
			return false, value
		case op.Wrote:
			return true, op.Value
		}
		return true, value
	},
}

// decisive returns the operations that decide whether there is an order. The others would make the search for one
// that does not exist endless, because dozens of them are under way together during a fault.
//
// Each value is there for one stretch of time. If the operation that found it and ended first fits into that, and
// the one that began last does, then all do. A write in doubt has happened before its value was found, and explains
// nothing if nobody has found it.
func decisive(all []Operation) (kept []Operation) {
	type pair struct{ key, value string }
	findings := map[pair]Span{} // the last beginning and the first end
	// Stale gets count here, because a swap may expect a value that only one of them has found.
	firstFound := map[pair]Moment{}
	for _, op := range all {
		if at, ok := firstFound[pair{op.Key, op.Found}]; !op.isInDoubt() && (!ok || op.End < at) {
			firstFound[pair{op.Key, op.Found}] = op.End
		}
		if op.Kind != staleGet && !op.isInDoubt() {
			span, ok := findings[pair{op.Key, op.Found}]
			if !ok {
				span = op.Span
			}
			findings[pair{op.Key, op.Found}] = Span{max(span.Begin, op.Begin), min(span.End, op.End)}
		}
	}
	for _, op := range all {
		if op.isInDoubt() {
			if at, ok := firstFound[pair{op.Key, op.Value}]; ok && op.Value != "" {
				op.End = max(op.Begin, at)
				kept = append(kept, op)
			}
			continue
		}
		span, shouldWrite := findings[pair{op.Key, op.Found}], op.Kind == swap && op.Found == op.Expected
		if op.Kind != staleGet && (op.Wrote || shouldWrite || op.Begin == span.Begin || op.End == span.End) {
			kept = append(kept, op)
		}
	}
	return kept
}

// checkRegisters lets Porcupine search for an order of the operations on each register. It trusts neither
// revisions nor watches.
func checkRegisters(h *History, v *verdict) {
	byKey := map[string][]porcupine.Operation{}
	for _, op := range decisive(h.Operations) {
		byKey[op.Key] = append(byKey[op.Key], porcupine.Operation{Input: op, Call: int64(op.Begin), Return: int64(op.End)})
	}
	for key, calls := range byKey {
		switch porcupine.CheckOperationsTimeout(register, calls, searchTime) {
		case porcupine.Ok:
			v.count("operations linearized", len(calls))
		case porcupine.Unknown:
			v.count("operations too tangled for Porcupine", len(calls))
		case porcupine.Illegal:
			v.complain("no order explains the %d operations on %s", len(calls), key)
		}
	}
	v.require("operations linearized")
}

// checkRevisions compares each answer with what the watches say about its revision, and the revisions with real
// time. That is linearizability over all keys together, and it needs no search.
func checkRevisions(h *History, v *verdict) {
	told, knownBefore := h.told(), h.knownRevisions()
	for _, op := range h.Operations {
		known := knownBefore(op.Begin)
		if op.isInDoubt() {
			v.count("operations in doubt", 1)
			if at := told.revisionsOf(op.Key, op.Value); len(at) > 0 && at[0] <= known {
				v.complain("%v was done at revision %d, before it began at revision %d", op, at[0], known)
			}
			continue
		}
		v.count(op.Kind+"s", 1)
		viewed := op.Revision
		if op.Wrote {
			viewed--
		}
		if op.Kind != staleGet && viewed < known {
			v.complain("%v is stale: revision %d was known before it began", op, known)
		}
		// A member that is behind may still have the keys of an earlier run.
		if due := told.valueAt(op.Key, viewed); op.Found != due && viewed >= h.First {
			v.complain("%v should have found %q", op, due)
		}
	}
	v.require("puts", "swaps", "gets", "stale gets")
}

// knownRevisions returns a function that gives the highest revision that any client knew before a moment.
func (h *History) knownRevisions() func(Moment) int64 {
	type news struct {
		at       Moment
		revision int64
	}
	all := []news{{0, h.First}}
	for _, op := range h.Operations {
		all = append(all, news{op.End, op.Revision})
	}
	for _, report := range h.Reports {
		if len(report.Events) > 0 {
			all = append(all, news{report.At, report.Events[len(report.Events)-1].Revision})
		}
	}
	slices.SortFunc(all, func(a, b news) int { return cmp.Compare(a.at, b.at) })
	for i := 1; i < len(all); i++ {
		all[i].revision = max(all[i].revision, all[i-1].revision)
	}
	return func(moment Moment) int64 {
		return all[sort.Search(len(all), func(i int) bool { return all[i].at >= moment })-1].revision
	}
}

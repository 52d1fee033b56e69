package main

import (
	"encoding/json"
	"fmt"
	"hash/crc32"
	"os"
	"time"

	"etchd/tests/compat/internal/scenario"
)

// History is everything that the clients have seen. The checkers look at nothing else.
type History struct {
	First      int64 // the revision before the clients began
	Last       int64 // a revision after they had ended
	Lenient    bool  // see the flag
	OnlyKeys   bool  // see the flag
	Phases     []Phase
	Stalls     []Span // times in which this program did not get to run
	Operations []Operation
	Reports    []Report
	Turns      []Turn
	Leases     []Lease
	Hashes     []Hash
	Contents   []Content // one for each member
}

// Phase is what the test that makes the faults says about the cluster. It lasts until the next one.
type Phase struct {
	Begin Moment
	// Healthy are members that form a majority, reach each other, and have no link to any other member.
	Healthy []int
	// Sleeper is set while a member of etcd may stand still, and for some seconds after it, in which it may revoke any lease.
	Sleeper bool
}

// Moment is a time in nanoseconds since 1970. Setting the system's clock during a run does not change it.
type Moment int64

var began = time.Now()

func now() Moment { return Moment(began.UnixNano()).add(time.Since(began)) }

func (m Moment) add(d time.Duration) Moment { return m + Moment(d) }

// String gives the time of day, as the logs of the faults and of the members have it.
func (m Moment) String() string {
	if m == 0 {
		return "never"
	}
	return time.Unix(0, int64(m)).Format("15:04:05.000")
}

// Span is the time between two moments.
type Span struct{ Begin, End Moment }

// during returns the phases that overlap a span.
func (h *History) during(span Span) (phases []Phase) {
	for i, phase := range h.Phases {
		if phase.Begin <= span.End && (i+1 == len(h.Phases) || h.Phases[i+1].Begin >= span.Begin) {
			phases = append(phases, phase)
		}
	}
	return phases
}

// stalled returns for how much of a span this program did not run.
func (h *History) stalled(span Span) (sum time.Duration) {
	for _, stall := range h.Stalls {
		sum += time.Duration(max(0, min(stall.End, span.End)-max(stall.Begin, span.Begin)))
	}
	return sum
}

// short returns a text that stands for a value. The values that fill disks have a megabyte.
func short(value []byte) string {
	if len(value) > 40 {
		return fmt.Sprintf("%d bytes with the checksum %x", len(value), crc32.ChecksumIEEE(value))
	}
	return string(value)
}

func (h *History) write(path string) {
	text, err := json.Marshal(h)
	scenario.Must(err, "encode the history")
	scenario.Must(os.WriteFile(path, text, 0o644), "write the history")
}

func readHistory(path string) *History {
	text, err := os.ReadFile(path)
	scenario.Must(err, "read the history")
	h := &History{}
	scenario.Must(json.Unmarshal(text, h), "decode the history")
	return h
}

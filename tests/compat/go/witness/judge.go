package main

import (
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"

	"etchd/tests/compat/internal/scenario"
)

// So many complaints of a checker are printed. An early loss contradicts everything after it.
const complaintsShown = 5

var checkers = map[string]func(*History, *verdict){
	"registers": checkRegisters,
	"revisions": checkRevisions,
	"writes":    checkWrites,
	"watches":   checkWatches,
	"locks":     checkLocks,
	"leases":    checkLeases,
	"hashes":    checkHashes,
}

// verdict is what checkers have looked at, and what they have found wrong.
type verdict struct {
	Counts     map[string]int
	Complaints []string
}

func (v *verdict) count(what string, more int) { v.Counts[what] += more }

func (v *verdict) complain(format string, args ...any) {
	v.Complaints = append(v.Complaints, fmt.Sprintf(format, args...))
}

// require complains if nothing of some kind was counted, because a checker that has seen nothing proves nothing.
func (v *verdict) require(kinds ...string) {
	for _, kind := range kinds {
		if v.Counts[kind] == 0 {
			v.complain("the history has no %s", kind)
		}
	}
}

func check(name string, h *History) verdict {
	v := verdict{Counts: map[string]int{}}
	checkers[name](h, &v)
	return v
}

// judge prints the verdict of all checkers in JSON, and returns whether there is no complaint.
func judge(h *History) bool {
	all := verdict{Counts: map[string]int{}, Complaints: []string{}}
	for name := range checkers {
		v := check(name, h)
		for what, count := range v.Counts {
			all.count(what, count)
		}
		if *excuse != "" {
			v.Complaints = slices.DeleteFunc(v.Complaints, func(it string) bool { return strings.Contains(it, *excuse) })
		}
		for _, complaint := range v.Complaints[:min(len(v.Complaints), complaintsShown)] {
			all.complain("%s: %s", name, complaint)
		}
		if more := len(v.Complaints) - complaintsShown; more > 0 {
			all.complain("%s: and %d more", name, more)
		}
	}
	scenario.Must(json.NewEncoder(os.Stdout).Encode(all), "print the verdict")
	return len(all.Complaints) == 0
}

package audit

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Answer is what a node has found for a request.
type Answer struct {
	Node     string // its name
	Response *pontoonpb.AuditResponse
}

// line is a line, and what it says.
type line struct {
	text []byte
	Record
}

// Merge joins the answers of several nodes into one. Calls that have changed keys are in the order of their
// revisions. The others stand between them by their time: the revision in their response is only the newest
// that their node knew.
func Merge(r *pontoonpb.AuditRequest, answers []Answer) *pontoonpb.AuditResponse {
	resp := &pontoonpb.AuditResponse{}
	q := newQuery(r)
	var numbered, others, all []line
	oldest := map[string]bool{} // the first lines of the nodes that have left out older ones
	for _, a := range answers {
		resp.More = resp.More || a.Response.More
		if a.Response.More && len(a.Response.Lines) > 0 {
			oldest[string(a.Response.Lines[0])] = true
		}
	}
	for _, text := range distinctLines(answers) {
		l := line{text: text}
		if json.Unmarshal(text, &l.Record) != nil {
			continue
		}
		if ignoredByOldNodes := q.op != "" || q.lease != ""; ignoredByOldNodes && !q.wants(&l.Record) {
			continue
		}
		if l.Revision > 0 && LevelOf(l.Method) == Writes {
			numbered = append(numbered, l)
		} else {
			others = append(others, l)
		}
	}
	byTime := func(a, b line) int { return a.Time.Compare(b.Time) }
	slices.SortStableFunc(others, byTime)
	slices.SortStableFunc(numbered, func(a, b line) int {
		return cmp.Or(cmp.Compare(a.Revision, b.Revision), byTime(a, b))
	})
	for _, n := range numbered {
		for len(others) > 0 && others[0].Time.Before(n.Time) {
			all, others = append(all, others[0]), others[1:]
		}
		all = append(all, n)
	}
	all = append(all, others...)
	// Before the oldest line of a node that has left out some, the list would have gaps.
	first := max(0, len(all)-q.limit)
	for i, l := range all {
		if oldest[string(l.text)] {
			first = max(first, i)
			delete(oldest, string(l.text)) // equal lines may follow
		}
	}
	resp.More = resp.More || first > 0
	for _, l := range all[first:] {
		resp.Lines = append(resp.Lines, l.text)
	}
	resp.Errors = notRecorded(r, answers)
	for _, a := range answers {
		for _, err := range a.Response.Errors {
			resp.Errors = append(resp.Errors, "node "+a.Node+": "+err)
		}
	}
	return resp
}

// distinctLines returns the lines of all answers, without those that one node has as a copy of another's. Equal lines
// within one answer are different calls.
func distinctLines(answers []Answer) (lines [][]byte) {
	taken := map[string]int{}
	for _, a := range answers {
		seen := map[string]int{}
		for _, text := range a.Response.Lines {
			key := string(text)
			seen[key]++
			if seen[key] > taken[key] {
				taken[key]++
				lines = append(lines, text)
			}
		}
	}
	return lines
}

// notRecorded says which nodes do not record the calls that a request asks for. Otherwise an empty answer
// would look as if there had been none.
func notRecorded(r *pontoonpb.AuditRequest, answers []Answer) (errs []string) {
	wanted := Changes
	asksForWrites := r.Method != "" || len(r.Key) > 0 || r.Op == OpPut || r.Op == OpDelete || r.Lease != 0
	for method, level := range levels {
		if level == Writes && hasName(method, r.Method) && asksForWrites {
			wanted = Writes
		}
	}
	for _, level := range []Level{Off, Changes} {
		var nodes []string
		for _, a := range answers {
			if a.Response.Level == string(level) {
				nodes = append(nodes, a.Node)
			}
		}
		what := "no calls"
		if level == Changes {
			what = "no puts, deletes, transactions and leases"
		}
		if len(nodes) > 0 && level != wanted {
			errs = append(errs, fmt.Sprintf("not recorded on %s: %s, because of --audit=%s",
				strings.Join(nodes, ", "), what, level))
		}
	}
	return errs
}

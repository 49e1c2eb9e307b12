package overview

import (
	"slices"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Add adds problems, warnings and advice to an overview, and corrects its verdict.
func Add(out *pontoonpb.OverviewResponse, found ...*pontoonpb.Problem) {
	var warnings []*pontoonpb.Problem
	for _, p := range found {
		if problem.IsAdvice(p) {
			out.Advice = append(out.Advice, p)
			continue
		}
		if problem.IsWarning(p) {
			warnings = append(warnings, p)
			continue
		}
		out.Problems = append(out.Problems, p)
		out.Verdict = humanize.GroupedCount(len(out.Problems), "problem")
	}
	slices.SortStableFunc(out.Problems, byRank)
	addWarnings(out, warnings...)
}

package overview

import (
	"slices"

	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// The kinds of problems that are detected outside placement. They rank below all others.
const (
	KindBackupFailed  = "backup-failed"
	KindBackupOverdue = "backup-overdue"
	KindBackupStopped = "backup-stopped" // a warning
)

// KindSplit is the kind of a node's own finding that the cluster has split in two. It ranks above all others.
const KindSplit = "cluster-split"

// Add appends problems to an overview, and corrects its verdict.
func Add(out *pontoonpb.OverviewResponse, problems ...*pontoonpb.Problem) {
	if len(problems) > 0 {
		out.Problems = append(out.Problems, problems...)
		slices.SortStableFunc(out.Problems, func(a, b *pontoonpb.Problem) int {
			return b2i(b.Kind == KindSplit) - b2i(a.Kind == KindSplit)
		})
		out.Verdict = humanize.GroupedCount(len(out.Problems), "problem")
	}
}

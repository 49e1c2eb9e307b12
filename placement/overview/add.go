package overview

import (
	"github.com/pontoon-kv/pontoon/internal/humanize"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// The kinds of problems that placement does not know of. They rank below all others.
const (
	KindBackupFailed  = "backup-failed"
	KindBackupOverdue = "backup-overdue"
)

// Add appends problems to an overview, and corrects its verdict.
func Add(out *pontoonpb.OverviewResponse, problems ...*pontoonpb.Problem) {
	if len(problems) > 0 {
		out.Problems = append(out.Problems, problems...)
		out.Verdict = humanize.GroupedCount(len(out.Problems), "problem")
	}
}

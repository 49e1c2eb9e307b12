package node

import (
	"fmt"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive/job"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/peer/walltime"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

func newWallClock(n *Node) *walltime.Clock {
	c := walltime.New(walltime.Config{Self: n.id.Node, Nodes: n.peers.ids, Wall: n.cfg.WallClock, Monotonic: n.cfg.Clock})
	n.problems.Watch(func() []*pontoonpb.Problem { return clockProblems(c.Read()) })
	return c
}

func clockProblems(r walltime.Reading) []*pontoonpb.Problem {
	p := problem.ClockSkew.New("")
	switch {
	case r.Disputed:
		p.Text = "no majority of the nodes agrees on the time, so old backups are not pruned"
	case r.Skew > 0:
		p.Text = fmt.Sprintf("its clock is %s ahead of the other nodes", humanize.Duration(r.Skew.Round(time.Second)))
	case r.Skew < 0:
		p.Text = fmt.Sprintf("its clock is %s behind the other nodes", humanize.Duration(-r.Skew.Round(time.Second)))
	default:
		return nil
	}
	return []*pontoonpb.Problem{p}
}

// misdatedBackups warns of locations whose last backup is dated in the future.
func misdatedBackups(all []*job.Target, now time.Time) (out []*pontoonpb.Problem) {
	for _, t := range all {
		if at := t.Status.Last.Time; walltime.Ahead(at, now) {
			out = append(out, problem.BackupMisdated.New(fmt.Sprintf("the last backup to %s is dated in the future (%s), so its age is unknown",
				t.Location, at.UTC().Format(time.RFC3339))))
		}
	}
	return out
}

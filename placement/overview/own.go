package overview

// This file has the problems that a node finds by itself, without the placement leader.

import (
	"fmt"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/peer/walltime"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
)

// invalidSettingsMax limits the values that status names. The others appear once these are corrected.
const invalidSettingsMax = 20

// InvalidSettings reports the stored values that are ignored.
func InvalidSettings(stored map[string][]byte) (out []*pontoonpb.Problem) {
	errs := setting.Ignored(stored)
	for _, err := range errs[:min(len(errs), invalidSettingsMax)] {
		out = append(out, problem.SettingInvalid.New("a stored value is ignored: "+err.Error()))
	}
	return out
}

// ClockProblems reports a clock that disagrees with those of the other nodes.
func ClockProblems(r walltime.Reading) []*pontoonpb.Problem {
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

// SpaceProblems returns what would keep an engine from freeing disk space.
func SpaceProblems(e *storage.Engine) (found []*pontoonpb.Problem) {
	if lacks := e.Deletion.LacksBytes(); lacks > 0 {
		size := humanize.Bytes(uint64(lacks))
		found = append(found, problem.DeletionSpace.New("deleting all of its keys at once could fill its disk", "SIZE", size))
	}
	if e.FilesRetained() {
		found = append(found, problem.FilesRetained.New("deleting its files frees no disk space, so it has stopped removing garbage"))
	}
	return found
}

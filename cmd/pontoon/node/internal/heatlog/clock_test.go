package heatlog

import (
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/observe/heat"
	"github.com/pontoon-kv/pontoon/internal/peer/walltime"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

func TestOnlyAMajorityExpiresHeat(t *testing.T) {
	for _, step := range []time.Duration{1000 * time.Hour, -1000 * time.Hour} {
		k := Open(Config{FS: vfs.NewMem(), Current: func() ids.Revision { return 1 }, TakeLoads: func() []heat.Load { return nil }})
		now := time.Unix(1e9, 0)
		k.fold(walltime.Reading{Time: now})
		for _, agreed := range []bool{false, true} {
			k.fold(walltime.Reading{Time: now.Add(step), Agreed: agreed})
			if kept := len(k.History.Columns(now.Unix()-60, now.Unix())) > 0; kept == agreed {
				t.Errorf("a step by %v, agreed: %v; the old column is kept: %v", step, agreed, kept)
			}
		}
	}
}

package node

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

func (o *operated) setBalance(value string) {
	checked(o.admin().SettingPut(o.ctx, &pontoonpb.SettingRecord{Name: setting.Balance, Value: []byte(value)}))
}

// TestSnapshotRateSetting: the setting speeds up a copy that is running, and without it the flag applies again.
func TestSnapshotRateSetting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := withSlowCopies(t, "aaaa")
		o.fill()
		move := func(meanwhile func()) time.Duration {
			began := time.Now()
			on, off := o.nodesOf("k")
			checked(o.admin().RangeMove(o.ctx, &pontoonpb.RangeMoveRequest{RangeId: o.at("k").Range.Id, From: on[0], To: off[0]}))
			meanwhile()
			o.await("the replica has moved", time.Minute, func() bool {
				now, _ := o.nodesOf("k")
				return !slices.Contains(now, on[0])
			})
			return time.Since(began)
		}
		took := move(func() {
			time.Sleep(3 * time.Second)
			o.setBalance(`{"replicas": 3, "snapshotRate": 104857600}`)
		})
		if took >= 15*time.Second {
			t.Errorf("with the setting, the move took %v", took)
		}
		o.setBalance(`{"replicas": 3}`)
		time.Sleep(10 * time.Second)
		if took := move(func() {}); took < 15*time.Second {
			t.Errorf("without the setting, the move took only %v", took)
		}
	})
}

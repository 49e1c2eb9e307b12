package node

import (
	"encoding/binary"
	"testing"
	"testing/synctest"
	"time"
)

// TestNodesShareTokenTime restarts a node whose wall clock suggests that it was down for a day.
func TestNodesShareTokenTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := operate(t, "abc", nil)
		m, saved := o.ms[0], binary.BigEndian.AppendUint64(nil, uint64(time.Now().UnixNano()))
		noError(t, m.n.data.SetNodeValue("token-clock", binary.BigEndian.AppendUint64(saved, uint64(time.Now().Add(-24*time.Hour).UnixNano()))))
		m.stop()
		startAll(o.ms[:1])
		for _, m := range o.ms {
			if off := time.Since(m.n.registrar.tokenClock.Now()); off.Abs() > time.Second {
				t.Errorf("%s is off by %v", m.cfg.Name, off)
			}
		}
	})
}

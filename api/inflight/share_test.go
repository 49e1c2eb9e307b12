package inflight

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestStuckLanesLeaveMemory: gets keep arriving for several ranges, and none of them ends.
func TestStuckLanesLeaveMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const getBytes = 64 << 10
		memory := budget.New(256 << 20)
		nobody := func(context.Context) string { return "" }
		g := New(Config{Target: time.Second, WaitMax: time.Minute, User: nobody, Memory: memory, GetBytes: getBytes})
		get := func(id ids.RangeID) bool {
			_, admitted := g.TryAdmit(t.Context(), 1, func() Lane { return Lane{Range: id, Local: true} })
			return admitted && memory.Try(budget.Reads, getBytes)
		}
		for i := range ids.RangeID(20_000) {
			get(10 + i%4)
			time.Sleep(time.Millisecond)
		}
		for i := range 100 {
			if !get(3) {
				t.Fatalf("a healthy range got only %d concurrent gets", i)
			}
		}
	})
}

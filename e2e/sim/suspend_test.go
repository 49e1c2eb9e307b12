package sim

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/replay"
	"github.com/pontoon-kv/pontoon/multiraft/rafttrace"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// TestSuspendedNodeRunsNothing pauses the sequencer under load, until its replicas have been replaced.
func TestSuspendedNodeRunsNothing(t *testing.T) {
	if !replay.Enabled {
		t.Skip("only e2e/internal/simulate can stop goroutines")
	}
	seeds(t, func(t *testing.T, seed uint64) {
		var steps [5]atomic.Int64 // log lines and Raft events, by node
		c := New(t, Options{Seed: seed, Nodes: 4, Configure: func(i int, cfg *node.Config) {
			cfg.Balance.RepairAfter = 3 * time.Second
			cfg.RaftTrace = func(rafttrace.Event) { steps[i].Add(1) }
			cfg.Logger = cfg.Logger.WithOptions(zap.Hooks(func(zapcore.Entry) error { steps[i].Add(1); return nil }))
		}})
		w := c.StartClients(ClientOptions{Think: 500 * time.Millisecond})
		time.Sleep(2 * time.Second)
		paused := c.Sequencer()
		c.Suspend(paused)
		time.Sleep(time.Nanosecond)
		before := steps[paused].Load()
		c.Eventually(2*time.Minute, "the node is replaced", func() error {
			time.Sleep(time.Second)
			if n, err := c.Replicas(paused%4+1, paused); n > 0 || err != nil {
				return fmt.Errorf("it has %d replicas: %v", n, err)
			}
			return nil
		})
		if n := steps[paused].Load() - before; n > 0 {
			t.Errorf("node %d took %d steps while it was suspended", paused, n)
		}
		c.Resume(paused)
		t.Log(c.Verify(w))
	})
}

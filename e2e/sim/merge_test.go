package sim

import (
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// TestMergeCalm: ranges are split, merged and split again, without other faults. No request fails, and no
// revision is skipped.
func TestMergeCalm(t *testing.T) {
	longtest.Skip(t)
	for name, policy := range map[string]node.LeaderPolicy{"gathered": node.LeadersGathered, "spread": node.LeadersSpread} {
		t.Run(name, func(t *testing.T) {
			seeds(t, func(t *testing.T, seed uint64) {
				c := New(t, Options{Seed: seed, Splits: 3, Policy: policy})
				w := c.StartClients(ClientOptions{})
				for i := range 12 {
					time.Sleep(100 * time.Millisecond)
					change, key := c.Merge, Key(0)
					if i%2 == 1 {
						change, key = c.Split, Key(1+i*5%(Keys-1))
					}
					err := change(1+i%3, key)
					// For example because its leadership moves.
					for n := 0; status.Code(err) == codes.Unavailable && n < 10; n++ {
						time.Sleep(50 * time.Millisecond)
						err = change(1+i%3, key)
					}
					if err != nil {
						t.Errorf("change at %s: %v", key, err)
					}
				}
				time.Sleep(500 * time.Millisecond)
				t.Log(c.VerifyDense(w))
			})
		})
	}
}

// TestMergeFaults merges, splits and moves ranges while nodes die and connections break.
//
//longtest:costly
func TestMergeFaults(t *testing.T) {
	longtest.Skip(t)
	for name, opt := range map[string]Options{
		"three nodes": {Splits: 2}, "five nodes": {Nodes: 5, Splits: 1, Policy: node.LeadersSpread},
	} {
		t.Run(name, func(t *testing.T) {
			seeds(t, func(t *testing.T, seed uint64) {
				opt := opt
				opt.Seed = seed
				c := New(t, opt)
				w := c.StartClients(ClientOptions{Compact: true})
				stop := c.Churn(3)
				c.Nemesis(*durationFlag, AllFaults|Splits|Merges|Moves)
				stop()
				t.Logf("%d merges; %v", c.merges.Load(), c.Verify(w))
			})
		})
	}
}

// TestMergeWatchers: watchers follow a workload while ranges are split and merged, and through faults.
//
//longtest:costly
func TestMergeWatchers(t *testing.T) {
	longtest.Skip(t)
	seeds(t, func(t *testing.T, seed uint64) {
		c := New(t, Options{Seed: seed, Policy: node.LeadersSpread, Configure: watchConfig(seed%2 == 0)})
		w := c.StartClients(ClientOptions{Compact: true})
		ws := w.StartWatchers(WatchOptions{Streams: 12})
		stop := c.Churn(2)
		c.Nemesis(*durationFlag/2, AllFaults)
		stop()
		v := c.Verify(w)
		t.Logf("%d merges; %v", c.merges.Load(), v)
		t.Log(ws.Verify(v.Revision))
	})
}

// TestMergeBank moves money between ranges that are split and merged. The sum stays the same, and no locks
// are left.
//
//longtest:costly
func TestMergeBank(t *testing.T) {
	longtest.Skip(t)
	for name, faults := range map[string]Faults{"calm": Transfers, "faults": AllFaults} {
		t.Run(name, func(t *testing.T) {
			seeds(t, func(t *testing.T, seed uint64) {
				c := New(t, Options{Seed: seed, Policy: node.LeadersSpread})
				b := c.OpenBank(BankOptions{Clients: 6, Blind: seed%2 == 0, Think: 10 * time.Millisecond})
				stop := c.Churn(2)
				c.Nemesis(*durationFlag/2, faults)
				stop()
				time.Sleep(*durationFlag / 5)
				t.Logf("%d merges; %v", c.merges.Load(), b.CloseBank())
				c.awaitNoRecords(t, 25*time.Second)
			})
		})
	}
}

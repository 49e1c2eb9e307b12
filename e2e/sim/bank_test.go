package sim

import (
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/prometheus/client_golang/prometheus"
)

// gauges reads the metrics of all nodes of a cluster.
type gauges struct {
	mu   sync.Mutex
	regs []*prometheus.Registry // guarded by mu
}

// configure gives a node a registry of its own at each start.
func (g *gauges) configure(_ int, cfg *node.Config) {
	reg := prometheus.NewRegistry()
	cfg.Registerer, cfg.Gatherer = reg, reg
	g.mu.Lock()
	defer g.mu.Unlock()
	g.regs = append(g.regs, reg)
}

// sum returns the sum of a counter over nodes and labels.
func (g *gauges) sum(t *testing.T, name string) (sum float64) {
	t.Helper()
	g.mu.Lock()
	defer g.mu.Unlock()
	found := false
	for _, reg := range g.regs {
		families, err := reg.Gather()
		if err != nil {
			t.Fatal(err)
		}
		for _, f := range families {
			if f.GetName() != name {
				continue
			}
			for _, m := range f.GetMetric() {
				found = true
				sum += m.GetCounter().GetValue() + m.GetGauge().GetValue()
			}
		}
	}
	if !found {
		t.Errorf("there is no metric %s", name)
	}
	return sum
}

// attempts counts decided transactions by the number of their last attempt.
type attempts struct {
	gauges
	first, later atomic.Int64
}

func (a *attempts) configure(i int, cfg *node.Config) {
	a.gauges.configure(i, cfg)
	cfg.TxnStep = func(point string, id ids.Attempt) {
		switch {
		case point != "before-commit" && point != "before-finish":
		case id.Number == 0:
			a.first.Add(1)
		default:
			a.later.Add(1)
		}
	}
}

// atOnce returns the share of transactions over several ranges that needed only one attempt.
func (a *attempts) atOnce() float64 {
	return float64(a.first.Load()) / float64(max(1, a.first.Load()+a.later.Load()))
}

// TestBank: the sum of all accounts is the same at every revision. Money moves in transactions over several
// ranges, and the leaders of the ranges move too. If leaders do not move, most transactions need one attempt,
// although ten clients compete for five accounts all the time. With a hundred clients, each still succeeds.
//
//longtest:costly
func TestBank(t *testing.T) {
	longtest.Skip(t)
	for _, tc := range []struct {
		name    string
		policy  node.LeaderPolicy
		clients int
		blind   bool
		moves   bool
		atOnce  float64       // the least share of transactions that need one attempt
		longest time.Duration // the longest time that a transaction may take
	}{
		{"ten", "", 10, false, false, 0.85, 2 * time.Second},
		{"ten spread", node.LeadersSpread, 10, false, false, 0.85, 2 * time.Second},
		{"ten blind", node.LeadersSpread, 10, true, false, 0.95, 2 * time.Second},
		{"hundred", node.LeadersSpread, 100, false, false, 0, 5 * time.Second},
		{"hundred blind", node.LeadersSpread, 100, true, false, 0, 5 * time.Second},
		{"moving leaders", node.LeadersSpread, 10, false, true, 0, 8 * time.Second},
		{"moving leaders, blind", "", 10, true, true, 0, 8 * time.Second},
	} {
		t.Run(tc.name, func(t *testing.T) {
			seeds(t, func(t *testing.T, seed uint64) {
				g := &attempts{}
				c := New(t, Options{Seed: seed, Policy: tc.policy, Configure: g.configure})
				time.Sleep(2 * time.Second) // until the leaders are where the policy puts them
				b := c.OpenBank(BankOptions{Clients: tc.clients, Blind: tc.blind})
				if tc.moves {
					c.Nemesis(*durationFlag/2, Transfers)
				} else {
					time.Sleep(*durationFlag / 5)
				}
				r, share := b.CloseBank(), g.atOnce()
				t.Logf("%v; %.2f %% of the transactions needed one attempt, %v more attempts in all", r, 100*share,
					g.sum(t, "pontoon_txn_retries_total"))
				if r.Moved+r.Refused < 50 || r.Moved == 0 {
					t.Errorf("seed %d: only %d transfers", seed, r.Moved+r.Refused)
				}
				if !tc.moves && len(r.Failed) > 0 {
					t.Errorf("seed %d: errors although nothing failed: %v", seed, r.Failed)
				}
				if share < tc.atOnce {
					t.Errorf("seed %d: only %.1f %% of the transactions succeeded at their first attempt", seed, 100*share)
				}
				if r.Longest > tc.longest {
					t.Errorf("seed %d: a transaction took %v", seed, r.Longest)
				}
				c.awaitNoRecords(t, 6*time.Second)
			})
		})
	}
}

// TestBankFaults is the bank under random faults.
//
//longtest:costly
func TestBankFaults(t *testing.T) {
	longtest.Skip(t)
	for name, policy := range map[string]node.LeaderPolicy{"gathered": node.LeadersGathered, "spread": node.LeadersSpread} {
		t.Run(name, func(t *testing.T) {
			seeds(t, func(t *testing.T, seed uint64) {
				c := New(t, Options{Seed: seed, Policy: policy})
				b := c.OpenBank(BankOptions{Clients: 6, Blind: seed%2 == 0, Think: 10 * time.Millisecond})
				c.Nemesis(*durationFlag, AllFaults)
				time.Sleep(*durationFlag / 5)
				t.Log(b.CloseBank())
				c.awaitNoRecords(t, 25*time.Second)
			})
		})
	}
	t.Run("rival batches", func(t *testing.T) {
		seeds(t, func(t *testing.T, seed uint64) {
			defer threshold.Reset()
			setRivalBatchThresholds()
			g := &gauges{}
			c := New(t, Options{Seed: seed, Policy: node.LeadersSpread, Configure: g.configure})
			b := c.OpenBank(BankOptions{Clients: 16, Think: 10 * time.Millisecond})
			c.Nemesis(*durationFlag/2, AllFaults)
			time.Sleep(*durationFlag / 10)
			t.Log(b.CloseBank())
			if g.sum(t, "pontoon_txn_left_out_total") == 0 {
				t.Errorf("seed %d: no batch has left out a member", seed)
			}
			c.awaitNoRecords(t, 25*time.Second)
		})
	})
}

// setRivalBatchThresholds makes each node batch the transactions of a few clients by itself, as it does beside a saturated hub.
func setRivalBatchThresholds() {
	threshold.Set("txn.txnsCrowd", 1)
	threshold.Set("txn.flightsCrowd", 3)
	threshold.Set("txn.hubBytes", 0)
	threshold.Set("txn.contendedPercent", 101)
}

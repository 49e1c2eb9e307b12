package sim

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// put writes a key through a node and returns the revision.
func put(c *Cluster, i int, key, value string) (int64, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	resp, err := c.Node(i).KV().Put(ctx, &pb.PutRequest{Key: []byte(key), Value: []byte(value)})
	if err != nil {
		return 0, err
	}
	return resp.Header.Revision, nil
}

// get reads a key through a node.
func get(c *Cluster, i int, key string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	resp, err := c.Node(i).KV().Range(ctx, &pb.RangeRequest{Key: []byte(key)})
	if err != nil {
		return "", err
	}
	if len(resp.Kvs) == 0 {
		return "", nil
	}
	return string(resp.Kvs[0].Value), nil
}

func mustPut(t *testing.T, c *Cluster, i int, key, value string) (rev int64) {
	t.Helper()
	c.Eventually(ProgressWithin, "put "+key, func() (err error) {
		rev, err = put(c, i, key, value)
		return err
	})
	return rev
}

// hasReplica reports whether node i has a replica of a range, as node asked knows the range.
func hasReplica(c *Cluster, asked int, r ids.RangeID, i int) bool {
	for _, s := range c.Node(asked).Process().Statuses() {
		if s.Descriptor.ID == r {
			_, ok := s.Descriptor.On(c.Node(i).ID())
			return ok
		}
	}
	return false
}

// otherSequencer waits until all running nodes agree on another sequencer than the given one.
func otherSequencer(c *Cluster, than int) (s int) {
	c.Eventually(ProgressWithin, "another sequencer", func() error {
		for i := 1; i <= c.Size(); i++ {
			if i == than || !c.Node(i).Up() {
				continue
			}
			if p := c.Node(i).Process(); p.Sequencer() == c.Node(than).ID() {
				return fmt.Errorf("node %d still asks %d", i, than)
			}
		}
		s = c.Sequencer()
		if s == 0 || s == than {
			return errors.New("none")
		}
		return nil
	})
	return s
}

// TestDeposedLeaderAfterSequencerFailover: a leader that never registered is cut off from its
// peers. A newer leader is elected and registers. Then the sequencer fails over to a node that knows nothing
// of this. The old leader reaches the new sequencer, and must not read.
func TestDeposedLeaderAfterSequencerFailover(t *testing.T) {
	longtest.Skip(t)
	telling := 0
	for k := 0; k < 6 || telling == 0 && k < 100; k++ {
		runSeed(t, max(*seedFlag, 1)+uint64(k), func(t *testing.T, seed uint64) {
			c := New(t, Options{Seed: seed, Nodes: 5, Splits: 9, Policy: node.LeadersSpread, NoRelay: AllNodes})
			s := c.Sequencer()
			for r := range 10 { // until a range without a replica on the sequencer's node is found
				old := c.Leader(RangeID(r))
				if old == 0 || hasReplica(c, old, RangeID(r), s) {
					continue
				}
				telling += deposed(t, c, r, old, s)
				return
			}
		})
	}
	if telling == 0 {
		t.Error("no run had an old leader that reached the new sequencer")
	}
}

// deposed runs the schedule for a range and its leader. It returns 1 if the run tested something.
func deposed(t *testing.T, c *Cluster, r, old, s int) int {
	key := Key(r * Keys / 10)
	// The leader never registered, because this range had no requests.
	for i := 1; i <= c.Size(); i++ {
		if i != old && hasReplica(c, old, RangeID(r), i) {
			c.Cut(old, i)
			c.Cut(i, old)
		}
	}
	mustPut(t, c, s, key, "new")
	c.Kill(s)
	next := otherSequencer(c, s)
	told := 0
	for range 40 {
		v, err := get(c, old, key)
		if err == nil && v != "new" {
			t.Fatalf("seed %d: node %d reads %q after a put of %q was acknowledged", c.Seed(), old, v, "new")
		}
		time.Sleep(50 * time.Millisecond)
	}
	if next != old && !hasReplica(c, old, RangeID(r), next) {
		told = 1
	}
	return told
}

// TestSuspendedSequencer: the sequencer's machine sleeps, and another sequencer takes over.
// Then the first one wakes up with its old lease and sessions.
func TestSuspendedSequencer(t *testing.T) {
	longtest.Skip(t)
	for _, policy := range []node.LeaderPolicy{node.LeadersGathered, node.LeadersSpread} {
		t.Run(string(policy), func(t *testing.T) {
			seeds(t, func(t *testing.T, seed uint64) {
				c := New(t, Options{Seed: seed, Policy: policy})
				w := c.StartClients(ClientOptions{})
				for round := range 3 {
					time.Sleep(500 * time.Millisecond)
					s := c.Sequencer()
					c.Suspend(s)
					next := otherSequencer(c, s)
					want := fmt.Sprintf("round %d", round)
					mustPut(t, c, next, "x", want)
					got := make(chan string)
					go func() { // sent while the machine sleeps, answered when it wakes up
						v, err := get(c, s, "x")
						if err != nil {
							v = want
						}
						got <- v
					}()
					time.Sleep(time.Duration(round) * time.Second)
					c.Resume(s)
					if v := <-got; v != want {
						t.Fatalf("seed %d: node %d woke up and reads %q, not %q", seed, s, v, want)
					}
					if v, err := get(c, s, "x"); err == nil && v != want {
						t.Fatalf("seed %d: node %d reads %q, not %q", seed, s, v, want)
					}
				}
				t.Log(c.Verify(w))
			})
		})
	}
}

// TestClockJumpOfSequencer: a sequencer whose clock jumps ahead stops by itself, and comes back.
func TestClockJumpOfSequencer(t *testing.T) {
	longtest.Skip(t)
	seeds(t, func(t *testing.T, seed uint64) {
		c := New(t, Options{Seed: seed})
		w := c.StartClients(ClientOptions{})
		for range 3 {
			c.JumpClock(c.Sequencer(), time.Minute)
			time.Sleep(2 * time.Second)
		}
		t.Log(c.Verify(w))
	})
}

// TestFastRestart: the node that leads all ranges is killed, and is back before any node
// regards it as dead. Meanwhile the groups sleep, and there are no requests. All ranges must soon have a
// leader again, by themselves.
//
//longtest:quick
func TestFastRestart(t *testing.T) {
	for _, down := range []time.Duration{10 * time.Millisecond, 300 * time.Millisecond, 3 * time.Second} {
		t.Run(down.String(), func(t *testing.T) {
			seeds(t, func(t *testing.T, seed uint64) {
				c := New(t, Options{Seed: seed})
				for r := range 5 {
					mustPut(t, c, 1, Key(r*Keys/5), "before")
				}
				time.Sleep(30 * time.Second) // until the groups sleep
				victim := c.Leader(RangeID(0))
				c.Kill(victim)
				time.Sleep(down)
				c.Restart(victim)
				took := c.Eventually(5*time.Second, "leaders of all ranges", func() error {
					for r := range 5 {
						if c.Leader(RangeID(r)) == 0 {
							return fmt.Errorf("range %d has none", r)
						}
					}
					return nil
				})
				c.AwaitReady(readyWithin)
				for i := 1; i <= 3; i++ {
					for r := range 5 {
						key := Key(r * Keys / 5)
						c.Eventually(time.Second, fmt.Sprintf("node %d serves %s", i, key), func() error {
							v, err := get(c, i, key)
							if err == nil && v != "before" {
								t.Fatalf("seed %d: %q", seed, v)
							}
							return err
						})
					}
				}
				t.Logf("leaders after %v", took)
			})
		})
	}
}

// TestLeadersNodeDies: sleeping groups notice that their leader's node has died.
func TestLeadersNodeDies(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		c := New(t, Options{Seed: seed})
		time.Sleep(30 * time.Second)
		victim := c.Leader(RangeID(0))
		c.PowerOff(victim)
		began := time.Now()
		for r := range 5 {
			mustPut(t, c, victim%3+1, Key(r*Keys/5), "after")
		}
		if took := time.Since(began); took > 6*time.Second {
			t.Errorf("seed %d: writes after %v", seed, took)
		} else {
			t.Logf("writes after %v", took)
		}
	})
}

// TestCutOffFromSequencer: a leader's node has its quorums but not the sequencer. It must hand
// its leaderships to nodes that reach the sequencer, and these keep them for a while.
//
// The test has no transactions over several ranges. A transaction of the node that is cut off cannot reach
// the sequencer's node. So it would keep its locks in other ranges until its timeout.
func TestCutOffFromSequencer(t *testing.T) {
	longtest.Skip(t)
	for _, policy := range []node.LeaderPolicy{node.LeadersGathered, node.LeadersSpread} {
		t.Run(string(policy), func(t *testing.T) {
			seeds(t, func(t *testing.T, seed uint64) {
				c := New(t, Options{Seed: seed, Policy: policy, NoRelay: AllNodes})
				time.Sleep(2 * time.Second) // until the leaders are where the policy puts them
				s := c.Sequencer()
				leader, third := s%3+1, (s+1)%3+1
				for k := range 5 {
					c.Transfer(RangeID(k), leader)
				}
				time.Sleep(300 * time.Millisecond)
				c.Cut(s, leader)
				c.Cut(leader, s)
				w := c.StartClients(ClientOptions{OneRange: true})
				cl := w.client(5000)
				serve := func(k int) time.Duration {
					return c.Eventually(ProgressWithin, "range", func() error { return cl.roundTrip(third, Key(k*Keys/5)) })
				}
				began := time.Now()
				for k := range 5 {
					serve(k)
				}
				took := time.Since(began)
				if took > 6*time.Second {
					t.Errorf("seed %d: all ranges serve after %v", seed, took)
				}
				for range 20 { // they have to stay
					for k := range 5 {
						if took := serve(k); took > 4*time.Second {
							t.Errorf("seed %d: range %d is away for %v", seed, k, took)
						}
					}
					time.Sleep(200 * time.Millisecond)
				}
				c.HealNetwork()
				t.Logf("all ranges serve after %v; %v", took, c.Verify(w))
			})
		})
	}
}

// TestDenseAcrossCleanRestart: after clean restarts, revisions continue without a gap: on one
// node that is stopped and started, and on three that are restarted one after the other.
func TestDenseAcrossCleanRestart(t *testing.T) {
	for _, nodes := range []int{1, 3} {
		t.Run(fmt.Sprint(nodes), func(t *testing.T) {
			seeds(t, func(t *testing.T, seed uint64) {
				c := New(t, Options{Seed: seed, Nodes: nodes})
				want := int64(2)
				for round := range 2 * nodes {
					for k := range 7 {
						if rev := mustPut(t, c, k%nodes+1, Key(k*4), fmt.Sprint(round, k)); rev != want {
							t.Fatalf("seed %d: round %d: revision %d, not %d", seed, round, rev, want)
						}
						want++
					}
					i := round%nodes + 1
					if err := c.Node(i).Stop(); err != nil {
						t.Fatalf("stopping node %d: %v", i, err)
					}
					c.Node(i).Restart()
					c.AwaitReady(readyWithin)
				}
			})
		})
	}
}

// TestWipedDisk: a node comes back with an empty disk and its old name. It is refused, reports that, and does
// no harm.
//
//longtest:quick
func TestWipedDisk(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		c := New(t, Options{Seed: seed})
		w := c.StartClients(ClientOptions{Clients: 3})
		time.Sleep(time.Second)
		victim := c.Sequencer()%3 + 1
		c.Kill(victim)
		putBack := c.Node(victim).Wipe()
		err := c.Node(victim).RestartToFail(10 * time.Second)
		switch {
		case err == nil:
			t.Errorf("seed %d: a wiped node was let in, or does not say that it was not", seed)
		case !strings.Contains(err.Error(), "disk"):
			t.Errorf("seed %d: does not say what is wrong: %v", seed, err)
		default:
			t.Log(err)
		}
		c.Kill(victim)
		putBack() // the old disk is back
		c.Restart(victim)
		t.Log(c.Verify(w))
	})
}

package multiraft

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/internal/snapshot"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// seedTest sends snapshots by hand to node 3, which has no replica of the range.
type seedTest struct {
	t     *testing.T
	c     *cluster
	n     *testNode
	state storage.RangeState
}

func newSeedTest(t *testing.T) *seedTest {
	c := newCluster(t, 3, 0, simnet.Options{Seed: 1, Delay: time.Millisecond})
	t.Cleanup(c.close)
	s := &seedTest{t: t, c: c, n: c.nodes[2], state: c.initial(77, 3)}
	s.n.host.cfg.AcceptSnapshot = func(state storage.RangeState) (StateMachine, error) {
		return &machine{c: c, node: s.n, r: 77, state: state, mine: make(map[uint64]string)}, nil
	}
	c.nodes[0].store(func(b *storage.Batch) { b.CreateRange(c.initial(77, 1)) })
	c.eventually(5*time.Second, "a connection", func() bool { return s.n.net.Alive(1) })
	return s
}

func (s *seedTest) call(from ids.NodeID, kind snapshot.Kind, body []byte) error {
	answer := make(chan error, 1)
	s.n.host.HandleSnapshot(from, snapshot.Trailer{Range: 77, Session: 1, Kind: kind}.Append(body), func(_ []byte, err error) { answer <- err })
	defer synctest.Wait()
	return <-answer
}

// begin starts a seed, or the snapshot of a leader if its term is not 0.
func (s *seedTest) begin(from ids.NodeID, leaderTerm uint64) error {
	header := snapshot.Header{To: 3, Term: s.state.Applied.Term, State: s.state}
	if leaderTerm != 0 {
		header.From, header.Term = ids.ReplicaID(from), leaderTerm
	}
	body, err := header.Encode()
	if err != nil {
		s.t.Fatal(err)
	}
	return s.call(from, snapshot.Begin, body)
}

func (s *seedTest) end(from ids.NodeID) error {
	x, err := s.c.nodes[0].engine.NewExport(77)
	if err != nil {
		s.t.Fatal(err)
	}
	defer x.Close()
	if err := x.Send(context.Background(), func(chunk []byte) error { return s.call(from, snapshot.Chunk, chunk) }); err != nil {
		return err
	}
	return s.call(from, snapshot.End, nil)
}

// TestSeedNeverReplacesReplica: a seed would erase the vote and the log of a replica that is or was here, even
// if that replica is not running, or appears while the seed is in flight.
func TestSeedNeverReplacesReplica(t *testing.T) {
	for _, want := range []string{"exists", "removed"} {
		for _, inFlight := range []bool{false, true} {
			t.Run(fmt.Sprint(want, "/", inFlight), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					s := newSeedTest(t)
					send := func() error { return s.begin(1, 0) }
					if inFlight {
						if err := send(); err != nil {
							t.Fatal(err)
						}
						send = func() error { return s.end(1) }
					}
					s.n.store(func(b *storage.Batch) {
						b.CreateRange(s.state)
						b.SetHardState(77, newHardState(6, 2, 10))
						if want == "removed" {
							b.RemoveRange(77, 3, s.state.Descriptor.Span)
						}
					})
					if err := send(); err == nil || !strings.Contains(err.Error(), want) {
						t.Fatalf("got %v, expected an error with %q", err, want)
					}
					got, exists, err := s.n.engine.Range(77)
					if err != nil || exists != (want == "exists") || exists && got.HardState.GetVote() != 2 {
						t.Fatalf("the state is now %+v, %v", got, err)
					}
				})
			})
		}
	}
}

// TestSeedPrecedence: a seed interrupts only a snapshot that cannot finish, and a leader interrupts any seed.
func TestSeedPrecedence(t *testing.T) {
	for name, tc := range map[string]struct {
		first, second uint64 // terms of leaders; 0: a seed
		dies          bool   // the first sender
		winner        ids.NodeID
	}{
		"seed after leader":      {first: 5, winner: 1},
		"seed after seed":        {winner: 1},
		"leader after seed":      {second: 6, winner: 2},
		"seed after dead leader": {first: 6, dies: true, winner: 2},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSeedTest(t)
				if err := s.begin(1, tc.first); err != nil {
					t.Fatal(err)
				}
				if tc.dies {
					s.c.net.Isolate(1)
					time.Sleep(3 * time.Second)
				}
				err := s.begin(2, tc.second)
				if err != nil { // the first snapshot may still have been ending
					err = s.begin(2, tc.second)
				}
				if (err == nil) != (tc.winner == 2) {
					t.Fatalf("the second snapshot: %v", err)
				}
				if err := s.end(tc.winner); err != nil || s.n.host.Group(77) == nil {
					t.Fatalf("no replica was created: %v", err)
				}
			})
		})
	}
}

// TestQuarantinedSendsNoSeed: a replica whose data is inconsistent must not be the source of a new one.
func TestQuarantinedSendsNoSeed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSeedTest(t)
		from := s.c.nodes[0]
		m := &machine{c: s.c, node: from, r: 77, state: s.c.initial(77, 1), mine: make(map[uint64]string)}
		m.quarantined.Store(true)
		if _, err := from.host.Add(GroupConfig{State: m.state, StateMachine: m, Campaign: true}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(10 * time.Second)
		if s.n.host.Group(77) != nil {
			t.Fatal("a quarantined replica has created another one")
		}
		m.quarantined.Store(false)
		s.c.eventually(10*time.Second, "a seed from a healthy replica", func() bool { return s.n.host.Group(77) != nil })
	})
}

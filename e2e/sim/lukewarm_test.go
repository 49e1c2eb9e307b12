package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// lukewarm is a cluster of six nodes with many ranges of three replicas, which counts its Raft messages.
type lukewarm struct {
	*Cluster
	ranges          int
	data, placement atomic.Int64
}

type lukewarmCounter struct {
	node.PeerTransport
	l *lukewarm
}

func (c lukewarmCounter) SendRaft(to ids.NodeID, msgs []*pontoonpb.RaftMessage) bool {
	for _, m := range msgs {
		if ids.RangeID(m.GetRangeId()) == ids.PlacementRange {
			c.l.placement.Add(1)
		} else {
			c.l.data.Add(1)
		}
	}
	return c.PeerTransport.SendRaft(to, msgs)
}

func lukewarmKey(r int) []byte { return fmt.Appendf(nil, "/lukewarm/%06d", r) }

func newLukewarm(t *testing.T, ranges int) *lukewarm {
	l := &lukewarm{ranges: ranges}
	var splits [][]byte
	for r := 1; r < ranges; r++ {
		splits = append(splits, lukewarmKey(r))
	}
	l.Cluster = New(t, Options{
		Seed: 1, Nodes: 6, Replicas: 3, Splits: -1, Policy: node.LeadersSpread, Drift: -1,
		Delay: 100 * time.Microsecond, Jitter: 50 * time.Microsecond,
		Configure: func(_ int, cfg *node.Config) {
			connect := cfg.Transport
			cfg.InitialSplits, cfg.OnLogWrite = splits, nil
			cfg.Transport = func(p node.TransportParams) (node.PeerTransport, error) {
				inner, err := connect(p)
				return lukewarmCounter{inner, l}, err
			}
		},
	})
	l.holdLeaders()
	l.learnRoutes()
	time.Sleep(10 * time.Second)
	return l
}

// learnRoutes lets each node find the leaders of all ranges.
func (l *lukewarm) learnRoutes() {
	for _, n := range l.all() {
		if n.Up() {
			ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
			_, err := n.KV().Range(ctx, &pb.RangeRequest{Key: []byte("/lukewarm/"), RangeEnd: []byte("/lukewarm0"), Limit: 1})
			cancel()
			l.must(err)
		}
	}
}

// put sends puts at random times to random ranges, through random nodes.
func (l *lukewarm) put(count int, perRange float64) {
	var wg sync.WaitGroup
	rng := rand.New(rand.NewPCG(uint64(count), 0))
	for sent := 0; sent < count; {
		n, key := l.Node(1+rng.IntN(l.Size())), lukewarmKey(rng.IntN(l.ranges))
		if !n.Up() {
			continue
		}
		sent++
		wg.Go(func() {
			if _, err := n.KV().Put(context.Background(), &pb.PutRequest{Key: key, Value: make([]byte, 256)}); err != nil {
				l.t.Errorf("put: %v", err)
			}
		})
		time.Sleep(time.Duration(rng.ExpFloat64() * float64(time.Second) / perRange / float64(l.ranges)))
	}
	wg.Wait()
	time.Sleep(time.Second)
}

// idleRate returns the Raft messages per second of all groups, including the placement group.
func (l *lukewarm) idleRate() float64 {
	before := l.data.Load() + l.placement.Load()
	time.Sleep(20 * time.Second)
	return float64(l.data.Load()+l.placement.Load()-before) / 20
}

// lagging counts the replicas on running nodes that have no leader, or have not applied their leader's log.
func (l *lukewarm) lagging() (replicas int) {
	applied, last := map[ids.RangeID][]uint64{}, map[ids.RangeID]uint64{}
	for _, n := range l.all() {
		if n.Up() {
			for _, s := range n.Process().Statuses() {
				switch r := s.Raft; r.Leader {
				case 0:
					replicas++
				case r.Replica:
					last[r.Range] = r.Last
					fallthrough
				default:
					applied[r.Range] = append(applied[r.Range], r.Applied)
				}
			}
		}
	}
	for r, indexes := range applied {
		for _, index := range indexes {
			if index != last[r] {
				replicas++
			}
		}
	}
	return replicas
}

// awaitCaughtUp returns how long it takes until no replica lags.
func (l *lukewarm) awaitCaughtUp(within time.Duration) time.Duration {
	start := time.Now()
	for l.lagging() > 0 {
		if time.Since(start) > within {
			l.t.Fatalf("%d replicas lag after %v", l.lagging(), within)
		}
		time.Sleep(100 * time.Millisecond)
	}
	return time.Since(start)
}

// TestLukewarmPuts: a put to a sleeping range costs two appends, two responses and two sleep notices.
func TestLukewarmPuts(t *testing.T) {
	longtest.Skip(t)
	ranges, puts := 60, 600
	if *full {
		ranges, puts = 1000, 10_000
	}
	bubble(t, func(t *testing.T) {
		l := newLukewarm(t, ranges)
		l.put(ranges, 1)
		for _, rate := range []float64{0.1, 1, 10} {
			start, before := time.Now(), l.data.Load()
			l.put(puts, rate)
			loaded := l.data.Load()
			time.Sleep(time.Since(start)) // replica checks send messages without any put
			idle := l.data.Load() - loaded
			perPut := float64(loaded-before-idle) / float64(puts)
			t.Logf("%v puts per range and second: %.2f Raft messages per put, and %.2f in the background",
				rate, perPut, float64(idle)/float64(puts))
			if perPut > 6.1 || perPut < 3 {
				t.Errorf("%v puts per range and second: %.2f Raft messages per put, want up to 6", rate, perPut)
			}
			l.awaitCaughtUp(0)
		}
	})
}

// TestLukewarmDeadNode: ranges sleep while a node is dead, and its replicas catch up when it returns.
func TestLukewarmDeadNode(t *testing.T) {
	longtest.Skip(t)
	ranges := 100
	if *full {
		ranges = 10_000
	}
	bubble(t, func(t *testing.T) {
		l := newLukewarm(t, ranges)
		normal := l.idleRate()
		victim := l.Sequencer()%l.Size() + 1
		l.Kill(victim)
		elected := l.awaitCaughtUp(4 * time.Second)
		l.put(min(ranges, 1000), 1)
		time.Sleep(5 * time.Second)
		degraded := l.idleRate()
		if degraded > 2*normal {
			t.Errorf("%.0f idle Raft messages per second with a dead node, %.0f without", degraded, normal)
		}
		l.Restart(victim)
		caughtUp := l.awaitCaughtUp(6 * time.Second)
		t.Logf("idle Raft messages per second: %.0f, and %.0f with a dead node; elections took %v, catching up %v",
			normal, degraded, elected, caughtUp)
	})
}

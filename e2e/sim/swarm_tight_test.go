package sim

// This file has the episode in which ranges are halved under watchers, and their copies then fail for lack of space.

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// prepareTightRanges needs a node that lags to keep its replicas.
func prepareTightRanges(s *swarm) {
	prepareOnDemand(s)
	s.opt.Nodes = 6 // half of them lack their share, so ranges are halved before they reach the limit
	s.use("watchers", "tight-ranges")
	s.on["repair"] = false
	s.names = slices.DeleteFunc(s.names, func(name string) bool { return name == "repair" })
}

func setTightThresholds() {
	threshold.Set("balancer.rangeKiB", 16)        // with less, a range outgrows the limit before a node can ask for half of it
	threshold.Set("link.samplesMin", math.MaxInt) // the swarm's Txns would link its keys, which are then not halved
	threshold.Set("snapshot.smallBytes", tightSnapshotBytes)
	threshold.Set("raftlog.missedPercent", 0)
	threshold.Set("raftlog.spareBytesMax", 256)
	threshold.Set("raftlog.unbudgetedBytes", 0)
}

// The ways in which a squeeze makes snapshots fail.
const (
	squeezeNone     = iota
	squeezeAtOnce   // the disk has no space for them
	squeezeAdmitted // it fills as soon as one is admitted
	squeezeSlowly   // they take longer than the leader can keep its log
)

// squeezeTries bounds the attempts to reach each of them.
const squeezeTries = 5

// squeeze controls the disk and the incoming snapshots of one node.
type squeeze struct {
	victim, phase      atomic.Int64
	filled             atomic.Bool // in the phase squeezeAdmitted
	refused, abandoned atomic.Bool
}

func (s *squeeze) phaseOf(i int) int64 {
	if s.victim.Load() != int64(i) {
		return squeezeNone
	}
	return s.phase.Load()
}

// attach leaves half of even the smallest disk free, so that the node accepts writes.
func (s *squeeze) attach(i int, cfg *node.Config) {
	cfg.DiskFree = func() (free, total uint64, err error) {
		switch phase := s.phaseOf(i); {
		case phase == squeezeAtOnce, phase == squeezeAdmitted && s.filled.Load():
			return tightSnapshotBytes / 2, tightSnapshotBytes, nil
		case phase == squeezeAdmitted:
			return 1 << 30, 2 << 30, nil
		}
		return 0, 0, nil
	}
	connect := cfg.Transport
	cfg.Transport = func(p node.TransportParams) (node.PeerTransport, error) {
		t, err := connect(p)
		return squeezedTransport{t, s, i}, err
	}
}

type squeezedTransport struct {
	node.PeerTransport
	*squeeze
	node int
}

func (t squeezedTransport) Handle(m transport.Method, h transport.Handler) {
	if m != transport.MethodSnapshot {
		t.PeerTransport.Handle(m, h)
		return
	}
	t.PeerTransport.Handle(m, func(from ids.NodeID, request []byte, reply func([]byte, error)) {
		h(from, request, func(response []byte, err error) {
			switch t.phaseOf(t.node) {
			case squeezeSlowly:
				time.AfterFunc(5*time.Second, func() { reply(response, err) })
				return
			case squeezeAtOnce, squeezeAdmitted:
				t.note(err)
			}
			reply(response, err)
		})
	})
}

// note follows the result of a snapshot's call.
func (s *squeeze) note(err error) {
	s.filled.Store(err == nil)
	switch text := fmt.Sprint(err); {
	case strings.Contains(text, "the snapshot needs about"):
		s.refused.Store(true)
	case strings.Contains(text, "is free after"):
		s.abandoned.Store(true)
	}
}

// squeezeRanges splits ranges on demand while watchers follow them. A node then misses some writes, and its snapshots are
// refused, abandoned by the receiver, and abandoned by the leader, before a storm.
func (r *swarmRun) squeezeRanges() {
	r.checkServed(r.c.without()) // the watchers have begun
	before := len(r.keysByRange())
	r.putAllKeys()
	r.expect(repairedWithin, "a range is split on demand", func(context.Context) error {
		if len(r.keysByRange()) <= before {
			return fmt.Errorf("there are still %d", before)
		}
		return nil
	})
	r.checkServed(r.c.without())

	// Steady writes keep the key's range awake, so that it truncates its log.
	key := Key(r.rng.IntN(Keys))
	writers := newSideLoads(r.c)
	defer writers.stop()
	writers.every(100*time.Millisecond, func(ctx context.Context, n *Node, _ *rand.Rand) {
		ctx, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
		defer cancel()
		r.send(ctx, n, r.newPut(key, 0))
	})
	s := &r.squeeze
	// squeezeUntil starts over if the balancer has moved the replica away, or the log was still there.
	squeezeUntil := func(phase int64, what string, reached func() bool) {
		for range squeezeTries {
			s.phase.Store(squeezeNone)
			victim := r.followerOf(key).index
			r.c.Kill(victim)
			time.Sleep(5 * time.Second)
			s.victim.Store(int64(victim))
			s.filled.Store(false)
			s.phase.Store(phase)
			r.c.Restart(victim)
			for began := time.Now(); time.Since(began) < 12*time.Second; time.Sleep(500 * time.Millisecond) {
				if reached() {
					return
				}
			}
		}
		r.errorf("expected that %s", what)
	}
	squeezeUntil(squeezeAtOnce, "a snapshot is refused", s.refused.Load)
	squeezeUntil(squeezeAdmitted, "the receiver abandons a snapshot", s.abandoned.Load)
	squeezeUntil(squeezeSlowly, "the leader abandons a copy", func() bool {
		o, _ := r.at(r.anyNode()).admin().Overview(r.ctx, &pontoonpb.OverviewRequest{})
		return slices.ContainsFunc(o.GetProblems(), func(p *pontoonpb.Problem) bool { return strings.Contains(p.Text, "had to start over") })
	})
	s.phase.Store(squeezeNone)
	writers.stop()
	r.shortStorm(r.faults)
}

// putAllKeys writes the keys concurrently. Failures are left to the ledger.
func (r *swarmRun) putAllKeys() {
	ctx, cancel := context.WithTimeout(r.ctx, time.Second)
	defer cancel()
	next := 0
	r.sendAtOnce(ctx, r.anyNode(), Keys, func() any {
		next++
		return r.newPut(Key(next-1), 0)
	})
}

package mesh

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
)

const (
	// probeInterval is the mean time between two rounds of probes. The actual time is random, so that probes do
	// not fall in step with a node that stalls periodically.
	probeInterval = time.Second
	// relaysProbed limits the relays that a round tries for one node.
	relaysProbed = 8
	// confirmRounds is how many consecutive rounds confirm that a relayed link is broken, or works again. So
	// a flapping link stays relayed, and a node that has just started is not reported.
	confirmRounds = 3
	// unreachableAfter is how long probes fail on all routes before that is reported.
	unreachableAfter = 6 * time.Second
	// relayMargin is how much faster than the current relay another one must be to replace it.
	relayMargin = 50 * time.Millisecond
	// A round trip is reported from samplesMin samples on, and covers the last samplesKept.
	samplesMin, samplesKept = 5, 10
)

// link is the state of the connection to another node, according to the probes.
type link struct {
	failing    time.Time // since when the direct link has been broken; zero: it works
	lost       time.Time // since when no route has worked; zero: one does
	route      route     // zero: direct
	bad, good  int       // consecutive rounds in which only a relay worked (bad), or the direct link did (good)
	confirmed  bool      // bad has reached confirmRounds, and the link is still relayed
	roundTrips []time.Duration
	err        error // of the last direct probe
}

// probe is the outcome of one round for one node.
type probe struct {
	direct    bool
	err       error // why direct is false
	roundTrip time.Duration
	relays    []relayProbe // those that worked, the fastest first
}

type relayProbe struct {
	route
	roundTrip time.Duration
}

// Run probes the other nodes and maintains the routes until ctx ends.
func (m *Mesh) Run(ctx context.Context) {
	for {
		next := time.Now().Add(probeInterval/2 + rand.N(probeInterval))
		probes := m.probeAll(ctx)
		if ctx.Err() != nil {
			return
		}
		m.update(probes)
		if wait := time.Until(next); wait > 0 && !clock.Sleep(ctx, wait) {
			return
		}
	}
}

// probeAll probes every node directly, and also through the relays of relaysFor.
func (m *Mesh) probeAll(ctx context.Context) map[ids.NodeID]*probe {
	ctx, cancel := context.WithTimeout(ctx, m.cfg.Timeout)
	defer cancel()
	var (
		wg sync.WaitGroup
		mu sync.Mutex // guards the relays of all probes
	)
	probes := map[ids.NodeID]*probe{}
	for _, n := range m.cfg.Nodes() {
		if n == m.cfg.Self {
			continue
		}
		p, began := &probe{}, time.Now()
		probes[n] = p
		wg.Add(1)
		m.Direct.Go(ctx, n, transport.MethodPing, nil, func(response []byte, err error) {
			defer wg.Done()
			p.direct = err == nil
			p.roundTrip = time.Since(began)
			if p.direct {
				m.pace.Observe(n, p.roundTrip)
				m.cfg.OnPing(n, response, p.roundTrip)
			} else {
				p.err = err
			}
		})
		for _, via := range m.relaysFor(n) {
			wg.Add(1)
			ping := &pontoonpb.Relayed{Method: uint32(transport.MethodPing)}
			m.send(ctx, n, route{via: via}, ping, func(reply *pontoonpb.RelayedReply, err error) {
				defer wg.Done()
				if err != nil || m.checkPeer(n, reply.DiskId, reply.Incarnation) != nil {
					return
				}
				m.meet(n, reply.Incarnation)
				m.cfg.OnPing(n, reply.Payload, time.Since(began))
				mu.Lock()
				defer mu.Unlock()
				p.relays = append(p.relays, relayProbe{route{via, reply.DiskId, reply.Incarnation}, time.Since(began)})
			})
		}
	}
	wg.Wait()
	return probes
}

// relaysFor returns the relays to try for a node: none while its link works, else the current one and a
// random choice of the nodes with working links.
func (m *Mesh) relaysFor(n ids.NodeID) (relays []ids.NodeID) {
	heard := m.Direct.Alive(n)
	m.mu.Lock()
	defer m.mu.Unlock()
	l := m.mu.links[n]
	if l == nil || heard && l.failing.IsZero() {
		return nil
	}
	for id, other := range m.mu.links {
		if id != n && id != l.route.via && other.good > 0 {
			relays = append(relays, id)
		}
	}
	rand.Shuffle(len(relays), func(i, j int) { relays[i], relays[j] = relays[j], relays[i] })
	if l.route.via != 0 {
		relays = slices.Insert(relays, 0, l.route.via)
	}
	return relays[:min(len(relays), relaysProbed)]
}

// update applies a round of probes, and forgets nodes that have left the cluster.
func (m *Mesh) update(probes map[ids.NodeID]*probe) {
	links, routes, now := map[ids.NodeID]*link{}, map[ids.NodeID]route{}, time.Now()
	m.mu.Lock()
	for n, p := range probes {
		l := cmp.Or(m.mu.links[n], &link{})
		l.update(p, now)
		if links[n] = l; l.route.via != 0 {
			routes[n] = l.route
		}
	}
	m.mu.links = links
	m.mu.Unlock()
	old := *m.routes.Swap(&routes)
	for n, p := range probes {
		switch via := routes[n].via; {
		case via == old[n].via:
		case via != 0:
			m.cfg.Logger.Warn("direct link to a node is broken, relaying through another node",
				zap.Stringer("node", n), zap.Stringer("via", via))
		case p.direct:
			m.cfg.Logger.Info("direct link to a node restored", zap.Stringer("node", n))
		default:
			m.RouteLost(n)
		}
	}
}

func (l *link) update(p *probe, now time.Time) {
	l.err = p.err
	switch {
	case p.direct:
		l.good, l.bad, l.lost = l.good+1, 0, time.Time{}
		l.roundTrips = append(l.roundTrips[max(len(l.roundTrips)+1-samplesKept, 0):], p.roundTrip)
		if !l.confirmed || l.good >= confirmRounds || len(p.relays) == 0 {
			l.failing, l.route, l.confirmed = time.Time{}, route{}, false
			return
		}
	case len(p.relays) > 0:
		l.good, l.bad, l.lost = 0, l.bad+1, time.Time{}
		if l.bad == 1 && !l.confirmed {
			l.failing = now // until now the node may have been down
		}
		if l.bad >= confirmRounds {
			l.confirmed, l.roundTrips = true, nil
		}
	default:
		l.good, l.bad, l.route, l.confirmed = 0, 0, route{}, false
		l.failing, l.lost = cmp.Or(l.failing, now), cmp.Or(l.lost, now)
		if now.Sub(l.lost) >= unreachableAfter {
			l.roundTrips = nil
		}
		return
	}
	best := p.relays[0]
	for _, r := range p.relays {
		if r.via == l.route.via && r.roundTrip <= best.roundTrip+relayMargin {
			best = r
			break
		}
	}
	l.route = best.route
}

// Links returns the state of this node's links, for the placement leader.
func (m *Mesh) Links() (out []*pontoonpb.LinkReport) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for n, l := range m.mu.links {
		r := &pontoonpb.LinkReport{Node: uint64(n), Error: describe(l.err)}
		switch {
		case l.confirmed:
			r.BrokenMs, r.Via = time.Since(l.failing).Milliseconds(), uint64(l.route.via)
		case !l.lost.IsZero() && time.Since(l.lost) >= unreachableAfter:
			r.BrokenMs = time.Since(l.failing).Milliseconds()
		case len(l.roundTrips) >= samplesMin:
			sorted := slices.Sorted(slices.Values(l.roundTrips))
			r.RoundTripUs = max(sorted[(len(sorted)*7-1)/10].Microseconds(), 1)
		}
		out = append(out, r)
	}
	slices.SortFunc(out, func(a, b *pontoonpb.LinkReport) int { return cmp.Compare(a.Node, b.Node) })
	return out
}

// describe returns the error of a probe for operators. A transport fails calls with its last dial error or rejection.
func describe(err error) string {
	switch {
	case err == nil:
		return ""
	case errors.Is(err, context.DeadlineExceeded):
		return "no response"
	}
	text := strings.TrimPrefix(err.Error(), transport.ErrNotSent.Error()+": ")
	return problem.Line(grpcNoise.ReplaceAllString(text, ""))
}

// grpcNoise matches what gRPC wraps around a dial error. Quotes go too, because viewers do not see quoted text.
var grpcNoise = regexp.MustCompile(`rpc error: code = \w+ desc = |connection error: desc = |transport: (Error while dialing: )?|\\*"`)

// Package mesh hides broken links from the rest of a node. It wraps the transport, probes every other node,
// and sends traffic through a third node while the direct link is down:
//
//	A ──────╳────── B        A's probe of B fails, and succeeds through R.
//	 ╲             ╱         A wraps its calls and Raft messages for B in pontoonpb.Relayed.
//	  ╰──── R ────╯          R forwards them, and B handles them as if A had sent them directly.
//
// # Rules
//
//   - A call takes one route, once. Nothing is resent here, so a call runs at most once.
//   - A call fails with transport.ErrNotSent only if that is certain for one of its legs. If either leg is
//     lost, it fails with transport.ErrLost.
//   - A relay forwards only what comes straight from its sender, and only over a direct link. So there is at
//     most one hop, and no loop.
//   - Both ends check each other's disk, as they do for a direct connection. A relay does not get a rejected
//     node back into the cluster.
//   - A process whose hello was of too old a release is not reached through a relay either, and what it relays is
//     dropped. The relay may be old enough to accept it.
//   - Each direction has its own route. Messages keep their order within a route, but not across a change of
//     route. The sequencer and the snapshot receiver detect reordering and start over.
//   - A node that does not know the relay methods fails the probes, so it is neither a relay nor reachable
//     through one.
//
// mesh.go sends, relay.go forwards and receives, and probe.go chooses routes and measures round trips.
package mesh

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/internal/peer/liveness"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

// Direct is a transport with direct links only.
type Direct interface {
	transport.Transport
	Start() error
	Close() error
	// Outdated returns the incarnation in a node's latest hello if its release was too old, and otherwise 0.
	Outdated(ids.NodeID) (incarnation uint64)
}

// Config configures a Mesh. Its owner must handle transport.MethodPing.
type Config struct {
	Self                ids.NodeID
	DiskID, Incarnation uint64
	// Nodes returns the nodes of the cluster. It may include this one.
	Nodes func() []ids.NodeID
	// CheckPeer rejects a node whose disk is not the known one. It must not block.
	CheckPeer func(node ids.NodeID, disk uint64) error
	// Timeout is how long a probe may take. It is raised to the probe interval.
	Timeout time.Duration
	// OnPing receives the response to each successful probe. It must not block.
	OnPing func(from ids.NodeID, response []byte, roundTrip time.Duration)
	// Pace receives the round trips that the mesh observes.
	Pace       *pace.Meter
	Logger     *zap.Logger
	Registerer prometheus.Registerer
}

// Mesh is a transport.Transport that relays around broken links. It finds routes only while Run runs.
type Mesh struct {
	Direct
	cfg  Config
	pace *pace.Meter

	// These are set before Start.
	handlers      map[transport.Method]transport.Handler
	raftHandler   transport.RaftHandler
	onIncarnation []func(ids.NodeID, uint64)
	onDown        liveness.Subscribers

	// routes has the nodes that are reached through a relay. Every message looks here, so the map is replaced
	// and never modified.
	routes atomic.Pointer[map[ids.NodeID]route]

	met struct {
		sync.Mutex   // held during calls of onIncarnation, so that no message overtakes them
		incarnations map[ids.NodeID]uint64
	}
	mu struct {
		sync.Mutex
		links map[ids.NodeID]*link
	}
}

// route leads to a node through a relay. disk and incarnation are from the reply to a probe, and have passed checkPeer.
type route struct {
	via               ids.NodeID
	disk, incarnation uint64
}

// New wraps a transport that has not been started.
func New(direct Direct, cfg Config) *Mesh {
	cfg.Timeout = max(cfg.Timeout, probeInterval)
	m := &Mesh{Direct: direct, cfg: cfg, pace: cfg.Pace, handlers: map[transport.Method]transport.Handler{}}
	m.raftHandler = func(ids.NodeID, []*pontoonpb.RaftMessage) {}
	m.routes.Store(&map[ids.NodeID]route{})
	m.met.incarnations, m.mu.links = map[ids.NodeID]uint64{}, map[ids.NodeID]*link{}
	direct.Handle(transport.MethodRelay, m.handleRelayed)
	direct.Handle(transport.MethodRelayBulk, m.handleRelayed)
	direct.OnIncarnation(m.meet)
	cfg.Registerer.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pontoon_transport_relayed_nodes",
		Help: "Nodes that this node reaches only through a relay, because the direct link is broken.",
	}, func() float64 { return float64(len(*m.routes.Load())) }))
	cfg.Registerer.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pontoon_linger_seconds",
		Help: "How long busy queues wait to gather larger batches. It is 0 unless the node's CPUs are saturated.",
	}, func() float64 { return m.pace.Linger().Seconds() }))
	return m
}

// Pace returns the node's estimate of the network round trip.
func (m *Mesh) Pace() *pace.Meter { return m.pace }

// timed records the duration of a call as a round-trip sample. While CPUs are busy, the few probes may all be slow and
// enable pacing on a fast network. The fastest of many calls disables it again.
func (m *Mesh) timed(to ids.NodeID, done func([]byte, error)) func([]byte, error) {
	began := time.Now()
	return func(payload []byte, err error) {
		if err == nil {
			m.pace.Observe(to, time.Since(began))
		}
		done(payload, err)
	}
}

// Handle implements transport.Transport.
func (m *Mesh) Handle(method transport.Method, h transport.Handler) {
	m.handlers[method] = h
	m.Direct.Handle(method, h)
}

// HandleRaft implements transport.Transport.
func (m *Mesh) HandleRaft(h transport.RaftHandler) {
	m.raftHandler = h
	m.Direct.HandleRaft(h)
}

// OnIncarnation implements transport.Transport.
func (m *Mesh) OnIncarnation(f func(n ids.NodeID, incarnation uint64)) {
	m.onIncarnation = append(m.onIncarnation, f)
}

// meet calls the OnIncarnation callbacks, unless this incarnation of the node is the last one seen on any route.
func (m *Mesh) meet(n ids.NodeID, incarnation uint64) {
	m.met.Lock()
	defer m.met.Unlock()
	if last, ok := m.met.incarnations[n]; ok && last == incarnation {
		return
	}
	m.met.incarnations[n] = incarnation
	for _, f := range m.onIncarnation {
		f(n, incarnation)
	}
}

func (m *Mesh) route(to ids.NodeID) (r route, relayed bool) {
	r, relayed = (*m.routes.Load())[to]
	if relayed && m.isOutdated(to, r.incarnation) { // the hello arrived after the probe
		return route{}, false
	}
	return r, relayed
}

// checkPeer applies the checks of a direct connection to a process at the other end of a relay.
func (m *Mesh) checkPeer(n ids.NodeID, disk, incarnation uint64) error {
	if m.isOutdated(n, incarnation) {
		return fmt.Errorf("node %v runs a release that node %v does not support", n, m.cfg.Self)
	}
	return m.cfg.CheckPeer(n, disk)
}

// isOutdated reports whether the node was rejected for its release, and this process is no newer than the rejected one.
// Relayed messages do not name their release, so a newer process is presumed to have been upgraded.
func (m *Mesh) isOutdated(n ids.NodeID, incarnation uint64) bool {
	rejected := m.Direct.Outdated(n)
	return rejected != 0 && incarnation <= rejected
}

// Alive implements transport.Transport. A node that responds through a relay is alive.
func (m *Mesh) Alive(n ids.NodeID) bool {
	_, relayed := m.route(n)
	return m.Direct.Alive(n) || relayed
}

// OnDown implements transport.Transport. A node is down when it is reachable neither directly nor through a relay.
func (m *Mesh) OnDown(f func(ids.NodeID)) { m.onDown.Add(f) }

// RouteLost reports that the direct link to a node, or its relay, has stopped working.
func (m *Mesh) RouteLost(n ids.NodeID) {
	if !m.Alive(n) {
		m.onDown.Notify(n)
	}
}

// Go implements transport.Transport.
func (m *Mesh) Go(
	ctx context.Context, to ids.NodeID, method transport.Method, payload []byte, done func([]byte, error),
) {
	r, relayed := m.route(to)
	if !relayed {
		if m.pace.Interval() > 0 {
			done = m.timed(to, done)
		}
		m.Direct.Go(ctx, to, method, payload, done)
		return
	}
	m.send(ctx, to, r, &pontoonpb.Relayed{Method: uint32(method), Payload: payload},
		func(reply *pontoonpb.RelayedReply, err error) {
			if err != nil {
				done(nil, err)
				return
			}
			m.meet(to, reply.Incarnation)
			done(reply.Payload, wire.ErrorFromProto(reply.Error))
		})
}

// raftBatchBytes limits the Raft messages of one relayed call. A larger message travels alone.
const raftBatchBytes = 1 << 20

// SendRaft implements transport.Transport. Relayed messages are dropped without notice if a queue is full.
func (m *Mesh) SendRaft(to ids.NodeID, msgs []*pontoonpb.RaftMessage) bool {
	r, relayed := m.route(to)
	if !relayed {
		return m.Direct.SendRaft(to, msgs)
	}
	for len(msgs) > 0 {
		n, size := 1, len(msgs[0].Message)
		for ; n < len(msgs) && size+len(msgs[n].Message) <= raftBatchBytes; n++ {
			size += len(msgs[n].Message)
		}
		m.send(context.Background(), to, r, &pontoonpb.Relayed{Raft: msgs[:n]},
			func(*pontoonpb.RelayedReply, error) {})
		msgs = msgs[n:]
	}
	return true
}

// send addresses a message and sends it over a route. done gets the destination's reply, or an error as
// transport.Transport.Go defines them.
func (m *Mesh) send(
	ctx context.Context, to ids.NodeID, r route, msg *pontoonpb.Relayed,
	done func(*pontoonpb.RelayedReply, error),
) {
	msg.From, msg.DiskId, msg.Incarnation = uint64(m.cfg.Self), m.cfg.DiskID, m.cfg.Incarnation
	msg.To, msg.ToDiskId = uint64(to), r.disk
	payload, _ := proto.Marshal(msg) // numbers and bytes always marshal
	m.Direct.Go(ctx, r.via, relayMethod(msg), payload, func(b []byte, err error) {
		reply := &pontoonpb.RelayedReply{}
		switch {
		case err != nil:
			done(nil, err)
		case proto.Unmarshal(b, reply) != nil:
			done(nil, fmt.Errorf("%w: malformed reply through node %v", transport.ErrLost, r.via))
		case reply.Outcome == pontoonpb.RelayedReply_DELIVERED:
			done(reply, nil)
		default:
			kind := transport.ErrLost
			if reply.Outcome == pontoonpb.RelayedReply_NOT_SENT {
				kind = transport.ErrNotSent
			}
			done(nil, fmt.Errorf("%w: through node %v: %s", kind, r.via, reply.Error.GetStatus().GetMessage()))
		}
	})
}

// relayMethod keeps relayed bulk traffic off the connections that clients wait for.
func relayMethod(msg *pontoonpb.Relayed) transport.Method {
	switch transport.Method(msg.Method) {
	case transport.MethodSnapshot, transport.MethodFeed, transport.MethodBackup, transport.MethodAuditFiles:
		return transport.MethodRelayBulk
	}
	return transport.MethodRelay
}

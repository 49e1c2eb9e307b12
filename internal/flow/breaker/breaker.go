// Package breaker has a circuit breaker for each range. It tells the services of a node that a range is stuck, so that
// they stop spending locks, slots and memory on it that requests for other ranges need.
//
// A service that has waited too long for a range has it probed. All services share that probe, and its verdict:
//
//	Closed ──Probe──► Probing ──► Late ──► Open ──► Failed
//	   ▲                 │          │        │         │
//	   └─────────────────┴──────────┴────────┴─────────┘ the range responds, splits or merges
//
// Each service chooses its own reaction. Safety never depends on a breaker, and a healthy range is never probed unless
// a request for it is slow or most of its voters seem unreachable.
package breaker

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

// Interval is how long a probe may take before it is late. It is also the pause after a failed one.
const Interval = 500 * time.Millisecond

// State is the state of a breaker. A greater one is stronger evidence that the range is stuck.
type State int32

// The states of a breaker.
const (
	Closed  State = iota
	Probing       // a probe is in flight
	Late          // the probe is late, but the range may just be busy
	Open          // the probe is late, and the range seems to have no leader
	Failed        // a probe has failed, or has taken as long as a client's request may
)

// Ranges finds ranges and sends steps to their leaders. txn.Net documents its methods.
type Ranges interface {
	Locate(ctx context.Context, span ids.Span) ([]*ids.Descriptor, error)
	Step(ctx context.Context, key []byte, kind pontoonpb.RangeCall_Kind, req, reply proto.Message, retry bool) error
}

// Config configures a Set.
type Config struct {
	Ranges Ranges
	// Alive reports whether a node is reachable.
	Alive func(ids.NodeID) bool
	// MayBeLeaderless reports whether the range of a key may have no leader.
	MayBeLeaderless func(key []byte) bool
	Timeout         time.Duration // of a probe
	Tasks           *tasks.Group  // owns the probes
	Logger          *zap.Logger
}

// Set has the breakers of all ranges. A closed one takes no memory. Its methods are safe for concurrent use, and do not
// block.
type Set struct {
	cfg   Config
	open  atomic.Int64  // the breakers that are open or have failed
	trips atomic.Uint64 // how often one has opened

	mu     sync.RWMutex
	stalls map[ids.RangeID]*Stall // guarded by mu
}

// New returns a Set whose breakers are all closed.
func New(cfg Config) *Set {
	return &Set{cfg: cfg, stalls: map[ids.RangeID]*Stall{}}
}

// Stall is a range that has yet to respond to a probe. It is also the error of work that has to wait for that.
type Stall struct {
	desc         *ids.Descriptor
	state        atomic.Int32
	opened, over chan struct{}
}

func (st *Stall) Error() string { return fmt.Sprintf("range %d does not respond", st.desc.ID) }

// State returns the state of the range's breaker. It is Closed if the stall is over, or nil.
func (st *Stall) State() State {
	if st == nil {
		return Closed
	}
	return State(st.state.Load())
}

// Opened returns a channel that is closed when the state reaches Open or Failed.
func (st *Stall) Opened() <-chan struct{} { return st.opened }

// Over returns a channel that is closed when the range has responded, its bounds have changed, or the node stops.
func (st *Stall) Over() <-chan struct{} { return st.over }

// Of returns the stall of a range, or nil if its breaker is closed.
func (s *Set) Of(d *ids.Descriptor) *Stall {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.stalls[d.ID]
}

// Probe starts to probe a range, unless that is in progress. It returns nil only if the node is stopping.
func (s *Set) Probe(d *ids.Descriptor) *Stall {
	s.mu.Lock()
	defer s.mu.Unlock()
	if st := s.stalls[d.ID]; st != nil {
		return st
	}
	st := &Stall{desc: d, opened: make(chan struct{}), over: make(chan struct{})}
	st.state.Store(int32(Probing))
	if !s.cfg.Tasks.Run(func(ctx context.Context) { s.monitor(ctx, st) }) {
		return nil
	}
	s.stalls[d.ID] = st
	return st
}

// Check returns the stall that new work for a range should wait for, or nil. It probes a suspect range, and during an
// outage also one whose leader is in doubt, because ranges rarely fail alone. A suspicion may be wrong and yet persist, so
// work that has waited for a probe should proceed without another check.
func (s *Set) Check(d *ids.Descriptor) *Stall {
	if s.Suspect(d) || s.open.Load() > 0 && s.cfg.MayBeLeaderless(d.Span.Start) {
		return s.Probe(d)
	}
	return nil
}

// Suspect reports whether a range's breaker is open, or no quorum of its voters is reachable. It sends nothing.
func (s *Set) Suspect(d *ids.Descriptor) bool {
	return s.open.Load() > 0 && s.Of(d).State() >= Open || s.LacksQuorum(d)
}

// LacksQuorum reports whether this node reaches no quorum of a range's voters. It is only a hint: the descriptor may be
// stale, and other nodes may reach them.
func (s *Set) LacksQuorum(d *ids.Descriptor) bool {
	missing := d.Voters()/2 + 1
	for _, r := range d.Replicas {
		if missing > 0 && !r.Learner && !r.Leaving && s.cfg.Alive(r.Node) {
			missing--
		}
	}
	return missing > 0 && len(d.Replicas) > 0
}

// Blocks reports whether the breaker of a range in a span is open. It needs no route.
func (s *Set) Blocks(span ids.Span) bool {
	if s.open.Load() == 0 {
		return false
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	for _, st := range s.stalls {
		if st.State() >= Open && st.desc.Span.Overlaps(span) {
			return true
		}
	}
	return false
}

// Trips returns how often a breaker has opened. Queued work needs another Check only if that number has changed.
func (s *Set) Trips() uint64 { return s.trips.Load() }

package txn

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"go.uber.org/zap"
)

// Timeouts and limits. Ranges reject a Prepare that has waited for 5 s, and consider a lock expired after 2 s.
const (
	// attemptLifeMax is how long after its start an attempt may send its Commit, and how long after the Commit an
	// Aborted response is trusted. Anchors now keep an outcome as long as its coordinator may ask for it, but those
	// of the first release delete it once the coordinator has been unreachable for 10 s.
	attemptLifeMax = 8 * time.Second
	// orphanAge is how long a removed node must have been unreachable before none of its messages can be in flight.
	orphanAge = 30 * time.Second
	// prepareTimeout limits a Prepare call. effortMax limits the work on an attempt whose outcome is known or has
	// been requested. After that, recovery takes over.
	prepareTimeout = 7 * time.Second
	effortMax      = 30 * time.Second
	// transactionsMax bounds the transactions that this node coordinates at a time, until their last
	// participant has acknowledged. Execute waits while the limit is reached. fanOut bounds the concurrent
	// steps of a transaction that runs alone.
	transactionsMax = 4096
	fanOut          = 128
	// unbatchedMax keeps admission slots free while transactions wait outside batches, perhaps for a stuck lock. Forwarded
	// ones are declined sooner, because the hub gets those of the whole cluster, and they can wait on their own nodes.
	unbatchedMax, unbatchedForwardsMax = transactionsMax * 3 / 4, transactionsMax / 4
	// closeGrace is how long Close lets attempts tell their participants the outcome.
	closeGrace = 500 * time.Millisecond
)

// Service coordinates the transactions that clients send to this node. It also recovers transactions of other
// nodes if they block ranges that this node leads.
type Service struct {
	cfg     Config
	net     Net
	pusher  Pusher
	log     *zap.Logger
	metrics *metrics

	dispatcher *dispatcher

	work    *tasks.Group
	slots   chan struct{}   // a token for each transaction that is being coordinated
	stop    context.Context // canceled when Close starts, which aborts preparing attempts
	halt    context.CancelFunc
	peers   peers
	cohorts cohorts
	recovery

	preparing atomic.Int64 // attempts being prepared, and aborts in progress
	unbatched atomic.Int64 // see unbatchedMax

	mu       sync.Mutex
	seq      uint64                   // guarded by mu: sequence number of the last transaction
	attempts map[ids.Attempt]*attempt // guarded by mu: those whose coordinator may still send steps; nil once resolved
}

var _ rangegroup.Transactions = (*Service)(nil)

// New creates a Service.
func New(cfg Config, net Net, pusher Pusher) (*Service, error) {
	if cfg.Node == 0 {
		return nil, errors.New("txn: missing node ID")
	}
	if cfg.Logger == nil {
		cfg.Logger = zap.NewNop()
	}
	if cfg.SlowRequest == 0 {
		cfg.SlowRequest = 300 * time.Millisecond
	}
	if cfg.Timeout == 0 {
		cfg.Timeout = 7 * time.Second
	}
	if cfg.Step == nil {
		cfg.Step = func(string, ids.Attempt) {}
	}
	s := &Service{
		cfg: cfg, net: net, pusher: pusher, log: cfg.Logger.Named("txn"), work: tasks.New(0),
		slots: make(chan struct{}, transactionsMax), attempts: map[ids.Attempt]*attempt{},
	}
	s.stop, s.halt = context.WithCancel(context.Background())
	s.metrics = newMetrics(cfg.Registerer, s)
	s.dispatcher = newDispatcher(&cfg, net.Pace(), s.executeHere)
	s.peers.init(s)
	s.recovery.init()
	return s, nil
}

// Start does nothing: goroutines start on demand. It exists because all of a node's services have it.
func (s *Service) Start() error { return nil }

// Close aborts the attempts that are preparing. Recovery continues those that are not resolved after closeGrace.
// Close returns when no goroutine is left. From then on Execute fails.
func (s *Service) Close() error {
	s.halt()
	s.work.Refuse()
	// Give attempts a moment to resolve their participants. Otherwise other requests would have to wait for their
	// locks to expire.
	for deadline := time.Now().Add(closeGrace); s.mayHoldLocks() && time.Now().Before(deadline); {
		time.Sleep(5 * time.Millisecond)
	}
	s.work.Close()
	return nil
}

// mayHoldLocks reports whether an attempt has yet to be resolved by all its participants.
func (s *Service) mayHoldLocks() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, a := range s.attempts {
		if a != nil {
			return true
		}
	}
	return s.preparing.Load() > 0
}

// Coordinated returns the attempts that this node may still commit, or tell a participant to.
func (s *Service) Coordinated() (open []ids.Attempt) {
	s.mu.Lock()
	attempts := slices.Collect(maps.Values(s.attempts))
	s.mu.Unlock()
	for _, a := range attempts {
		if a != nil && !a.isAborted() {
			open = append(open, a.id)
		}
	}
	return open
}

// statusOf reports whether this node may still send steps of an attempt that it started.
func (s *Service) statusOf(id ids.Attempt) attemptStatus {
	s.mu.Lock()
	defer s.mu.Unlock()
	a, active := s.attempts[id]
	if a == nil {
		return attemptStatus{active: active}
	}
	return attemptStatus{active: true, overdue: s.cfg.Clock.Now() >= time.Duration(a.overdue.Load()), anchored: a.anchored.Load()}
}

func (s *Service) nextSeq() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.seq++
	return s.seq
}

func (s *Service) enlist(a *attempt) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.attempts[a.id] = a
}

// retire keeps a resolved attempt active, but frees its requests and responses, which no admission slot covers now.
func (s *Service) retire(id ids.Attempt) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.attempts[id] = nil
}

// release leaves an attempt to recovery. From now on, this coordinator sends only aborts for it.
func (s *Service) release(a *attempt) { s.releaseID(a.id) }

func (s *Service) releaseID(id ids.Attempt) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.attempts, id)
}

package txn

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"go.uber.org/zap"
)

// Times and bounds. Ranges refuse a Prepare that waited for 5 s, and call a lock expired after 2 s.
const (
	// attemptLifeMax is how long after its start an attempt may send its Commit. For the same time after the
	// Commit, the anchor's answer Aborted is trusted. Anchors of this release keep an outcome as long as its
	// coordinator may ask for it. Those of the first release forget it after 10 s of silence.
	attemptLifeMax = 8 * time.Second
	// orphanAge is how long a node that was removed from the cluster must have been silent. After that, none
	// of its messages can still be under way.
	orphanAge = 30 * time.Second
	// prepareTimeout bounds a Prepare's call. effortMax bounds the work for an attempt whose outcome is known
	// or being asked for. After that, recovery continues.
	prepareTimeout = 7 * time.Second
	effortMax      = 30 * time.Second
	// transactionsMax bounds the transactions that this node coordinates at a time, until their last
	// participant has acknowledged. Execute waits while the limit is reached. fanOut bounds the concurrent
	// calls of one attempt.
	transactionsMax = 4096
	fanOut          = 128
	// closeGrace is how long Close lets attempts tell their participants the outcome.
	closeGrace = 500 * time.Millisecond
)

// Service coordinates the transactions that clients send to this node. It also recovers transactions of other
// nodes if they block ranges that this node leads.
type Service struct {
	cfg     Config
	net     Net
	leaders leaders
	pusher  Pusher
	log     *zap.Logger
	metrics *metrics

	work    *tasks.Group
	slots   chan struct{}   // a token for each transaction that is being coordinated
	stop    context.Context // ends when Close begins: attempts that prepare abort
	halt    context.CancelFunc
	peers   peers
	batcher batcher
	forgets
	recovery

	preparing atomic.Int64 // attempts that are being prepared, and aborts under way

	mu       sync.Mutex
	seq      uint64                   // guarded by mu: sequence number of the last transaction
	attempts map[ids.Attempt]*attempt // guarded by mu: those whose coordinator may still send steps; nil once resolved
}

var _ rangegroup.Transactions = (*Service)(nil)

// New makes a Service. Start starts it.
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
	if cfg.Gone == nil {
		cfg.Gone = func(ids.NodeID) bool { return false }
	}
	if cfg.Clock == nil {
		cfg.Clock = clock.Machine{}
	}
	if cfg.Step == nil {
		cfg.Step = func(string, ids.Attempt) {}
	}
	if cfg.Batches == nil {
		cfg.Batches = func() bool { return false }
	}
	if cfg.ShortLists == nil {
		cfg.ShortLists = func() bool { return false }
	}
	s := &Service{
		cfg: cfg, net: net, pusher: pusher, log: cfg.Logger.Named("txn"), work: tasks.New(0),
		slots: make(chan struct{}, transactionsMax), attempts: map[ids.Attempt]*attempt{},
	}
	if s.leaders, _ = net.(leaders); s.leaders == nil {
		s.leaders = unknownLeaders{}
	}
	s.stop, s.halt = context.WithCancel(context.Background())
	s.metrics = newMetrics(cfg.Registerer, s)
	s.peers.init(s)
	s.batcher.init(s)
	s.recovery.init()
	s.forgets.full = make(chan struct{}, 1)
	return s, nil
}

// Start implements the life cycle of the node's services. Goroutines start when there is work.
func (s *Service) Start() error { return nil }

// Close aborts the attempts that are preparing. Recovery continues those that are not resolved after closeGrace.
// Close returns when no goroutine is left. From then on Execute fails.
func (s *Service) Close() error {
	s.halt()
	s.work.Refuse()
	// Attempts get a short time to tell their participants. Otherwise other requests would wait for the deadline
	// of their locks.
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

// standing reports whether the coordinator of an attempt of this node may still send steps of it.
func (s *Service) statusOf(id ids.Attempt) attemptStatus {
	s.mu.Lock()
	defer s.mu.Unlock()
	a, active := s.attempts[id]
	return attemptStatus{active: active, overdue: a != nil && s.cfg.Clock.Now() >= time.Duration(a.overdue.Load())}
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

// retire keeps a resolved attempt active, but frees its requests and replies, which no quota covers any more.
func (s *Service) retire(id ids.Attempt) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.attempts[id] = nil
}

// release ends the responsibility for an attempt. From now on only aborts are sent for it.
func (s *Service) release(a *attempt) { s.releaseID(a.id) }

func (s *Service) releaseID(id ids.Attempt) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.attempts, id)
}

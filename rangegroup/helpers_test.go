package rangegroup

import (
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/registry"
	"github.com/pontoon-kv/pontoon/rangegroup/pipeline"
	"github.com/pontoon-kv/pontoon/storage"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

// newTestHost returns a host without timers: the test's schedule does what they would.
func newTestHost(e *storage.Engine, seq Sequencer) *Host {
	h := &Host{
		engine: e, seq: seq, clock: clock.NewVirtual(1, 0), metrics: NewMetrics(nil), log: zap.NewNop().WithOptions(zap.Development()),
		leadership: func(*Replica, multiraft.Status) {}, gone: func(ids.RangeID) {},
	}
	h.register().Seal()
	h.gc = newCollector(h)
	h.pipelines = pipeline.NewDeps(e, seq, h.clock, h.metrics.pipeline, func(d time.Duration, f func()) { h.replicas.After(d, f) })
	h.pipelines.Logger, h.pipelines.Disk = h.log, &fakeDisk{}
	// Time passes with the calls, so that a busy machine makes no request too old.
	at := time.Now()
	h.pipelines.Now = func() time.Time {
		at = at.Add(time.Microsecond)
		return at
	}
	h.pipelines.BatchMin = pipeline.BatchMin{1, 1, 1, 1}
	h.pipelines.DeletionPiece, h.pipelines.DeletionPause = 1, 0
	h.pipelines.RetryPause, h.pipelines.CleanupDelay = 0, 0
	return h
}

// register gives a host a new registry with these replicas. Timers, removals and splits work until it is sealed.
func (h *Host) register(replicas ...*Replica) *registry.Registry[*Replica] {
	h.replicas = registry.New[*Replica]()
	for _, r := range replicas {
		if err := h.replicas.Add(r.shared.Load().desc, r, func() {}); err != nil {
			panic(err)
		}
	}
	return h.replicas
}

// settled reports whether a replica leads, and has nothing left to do.
func (r *Replica) settled() bool {
	return r.lead != nil && !r.lead.fenced && r.lead.pipeline.Ready() && r.lead.pipeline.Idle() && r.idle()
}

func marshal(m proto.Message) []byte {
	b, err := proto.Marshal(m)
	if err != nil {
		panic(err)
	}
	return b
}

func exclusiveLock(key []byte) *pontoonpb.TxnLock {
	return &pontoonpb.TxnLock{Span: wire.SpanToProto(ids.Span{Start: key, End: ids.Next(key)}), Exclusive: true}
}

// propose returns the proposal of a request that arrives now.
func (r *Replica) propose(op proto.Message, gen ids.Generation, done func(proto.Message, error)) *pipeline.Proposal {
	return r.host.pipelines.NewProposal(op, gen, false, done)
}

func (r *Replica) raiseCommitAfter(a ids.Attempt, floor ids.Revision) {
	if l := r.serving(); l != nil {
		l.pipeline.RaiseCommitAfter(a, floor)
	}
}

// wait lets time pass for the pipelines of a node.
func (h *Host) wait(d time.Duration) {
	before := h.pipelines.Now
	h.pipelines.Now = func() time.Time { return before().Add(d) }
}

func span(from, to string) ids.Span { return ids.UserSpan([]byte(from), []byte(to)) }

// snapshotState returns the state that a snapshot of a replica would carry.
func snapshotState(r *Replica) storage.RangeState {
	return storage.RangeState{Descriptor: r.desc, Replica: r.replica, ConfState: r.conf, Applied: r.applied}
}

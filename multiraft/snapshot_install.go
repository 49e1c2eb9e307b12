package multiraft

import (
	"errors"
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/multiraft/internal/snapshot"
	"github.com/pontoon-kv/pontoon/multiraft/rafttrace"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
)

// A complete snapshot of an existing replica passes through three goroutines:
//
//	receiver ── command ──► group: Raft accepts or rejects it
//	                          └── job ──► log writer: writes all earlier jobs, and blocks later ones
//	receiver ◄── verdict ─────────────────┘
//	  └── ingests the tables ──► group: StateMachine.Restored

var (
	errNotNeeded = errors.New("the replica does not need the snapshot")
	errLost      = errors.New("a previous snapshot failed to install")
)

// HandleSnapshot serves transport.MethodSnapshot for this host's ranges.
func (h *Host) HandleSnapshot(from ids.NodeID, payload []byte, reply func([]byte, error)) {
	h.receiver.Handle(from, payload, reply)
}

// Refusals returns the replicas on this node that cannot catch up, because their snapshots or logs do not fit on its disk.
func (h *Host) Refusals() []snapshot.Refusal {
	return slices.DeleteFunc(h.receiver.Refusals(), func(r snapshot.Refusal) bool {
		g := h.Group(r.Range)
		return g != nil && g.Status().Applied >= r.Index // another leader still had the log
	})
}

// SnapshotRange returns the range of a payload of transport.MethodSnapshot, or 0 if the payload is malformed.
// A node with several hosts uses it to select the host whose HandleSnapshot gets the call.
func SnapshotRange(payload []byte) ids.RangeID {
	_, t, _ := snapshot.Split(payload)
	return t.Range
}

// admitSnapshot is the host's snapshot.Admit. The replica must exist here, or AcceptSnapshot must accept it. It
// must never have been removed. The snapshot may share keys only with replicas of ranges that its range has absorbed.
func (h *Host) admitSnapshot(s *snapshot.Header) (install func(*storage.Import) error, err error) {
	d := s.State.Descriptor
	if err := h.checkOverlap(d); err != nil {
		return nil, err
	}
	if g := h.Group(d.ID); g != nil {
		if g.replica != s.To {
			return nil, fmt.Errorf("the replica here is %d, not %d", g.replica, s.To)
		}
		return func(tables *storage.Import) error { return h.restoreReplica(s, tables) }, nil
	}
	gone, err := h.cfg.Engine.Tombstone(d.ID)
	switch {
	case err != nil:
		return nil, err
	case gone >= s.To:
		return nil, fmt.Errorf("replica %d was removed from this node", s.To)
	case h.cfg.AcceptSnapshot == nil:
		return nil, errors.New("the range has no replica here")
	}
	if err := h.checkNotStored(d.ID, s.To); err != nil {
		return nil, err
	}
	sm, err := h.cfg.AcceptSnapshot(s.State)
	return func(tables *storage.Import) error { return h.createReplica(s, tables, sm) }, err
}

// createReplica installs the snapshot of a range that has no replica here, and starts the replica.
func (h *Host) createReplica(s *snapshot.Header, tables *storage.Import, sm StateMachine) error {
	state := s.State
	if h.Group(state.Descriptor.ID) != nil {
		return errors.New("the replica was created in the meantime")
	}
	state.HardState = newHardState(s.Term, 0, state.Applied.Index)
	state.Truncated = storage.EntryID{Term: state.Applied.Term, Index: state.Applied.Index}
	state.Last = state.Applied.Index
	if err := h.ingest(tables, state, true); err != nil {
		return err
	}
	_, err := h.add(GroupConfig{State: state, StateMachine: sm}, true)
	return err
}

// restoreReplica installs the snapshot of a running replica if Raft accepts it.
func (h *Host) restoreReplica(s *snapshot.Header, tables *storage.Import) error {
	g := h.Group(s.State.Descriptor.ID)
	if g == nil || g.replica != s.To {
		return errRemoved
	}
	in := &incomingSnapshot{msg: s.Message(), state: s.State, verdict: make(chan verdict, 1)}
	g.inbox.enqueue(command{kind: commandSnapshot, snapshot: in})
	select {
	case v := <-in.verdict:
		if v.err != nil {
			return v.err
		}
		in.state.HardState = v.hard
	case <-h.ctx.Done():
		return ErrClosed
	}
	err := h.ingest(tables, in.state, false)
	if errors.Is(err, ErrClosed) {
		return err // the replica itself is intact
	}
	g.appender.lost.Store(err != nil)
	g.inbox.complete(completion{installed: in, err: err})
	h.writer.unblock(&g.appender)
	return err
}

// ingest stops the replicas that a snapshot displaces, and replaces their data and that of its own replica.
// fresh means that it is a new replica.
func (h *Host) ingest(tables *storage.Import, s storage.RangeState, fresh bool) (err error) {
	var displaced []ids.RangeID
	if h.cfg.Displace != nil {
		defer h.reserveDisplaced(s.Descriptor)()
		if displaced, err = h.cfg.Displace(s.Descriptor); err != nil {
			return err
		}
		if h.ctx.Err() != nil {
			return ErrClosed // the replicas may still be running, see Host.Remove
		}
	}
	if fresh { // a split may have created the replica during the transfer
		if err := h.checkNotStored(s.Descriptor.ID, s.Replica); err != nil {
			return err
		}
	}
	h.traceInstall(rafttrace.BeforeInstall, &s)
	if err := tables.Finish(s, displaced); err != nil {
		return err
	}
	h.reserveInstalled(s.Descriptor)
	h.traceInstall(rafttrace.AfterInstall, &s)
	return nil
}

// incomingSnapshot is a complete snapshot that waits for Raft's verdict.
type incomingSnapshot struct {
	msg     *raftpb.Message
	state   storage.RangeState
	verdict chan verdict // from the group or the log writer; only the first counts
}

type verdict struct {
	hard *raftpb.HardState
	err  error
}

// install is called by the log writer when everything before the snapshot is written.
func (in *incomingSnapshot) install(hard *raftpb.HardState) { in.decide(verdict{hard: hard}) }

func (in *incomingSnapshot) reject(err error) { in.decide(verdict{err: err}) }

func (in *incomingSnapshot) decide(v verdict) {
	select {
	case in.verdict <- v:
	default:
	}
}

// stepSnapshot lets Raft decide about a snapshot, in the group's turn.
func (g *Group) stepSnapshot(in *incomingSnapshot) {
	if !g.appender.installing {
		// Earlier messages may commit entries, and none can be applied during the installation.
		g.processReady()
	}
	if g.appender.installing || g.toApply.waiting || g.reloading {
		in.reject(errors.New("another snapshot is being installed, or an entry is being applied"))
		return
	}
	g.heardLeader = true
	g.appender.incoming = in
	g.raft.Step(in.msg)
	g.takeReady()
	if g.appender.incoming != nil {
		g.appender.incoming = nil
		in.reject(errNotNeeded)
	}
}

// restored is called after the ingest of a snapshot.
func (g *Group) restored(in *incomingSnapshot) {
	g.appender.installing = false
	in.state.Truncated = storage.EntryID{Term: in.state.Applied.Term, Index: in.state.Applied.Index}
	in.state.Last = in.state.Applied.Index
	s := in.state
	g.log.Applied = s.Truncated
	g.status.Applied = s.Applied.Index
	g.truncator.Reset()
	g.SetDescriptor(s.Descriptor)
	g.settle(s)
}

// settle tells the state machine of an installed snapshot.
func (g *Group) settle(s storage.RangeState) {
	g.guard.stateMachine(func() error { return g.sm.Restored(g, s) })
	g.host.releaseInstalled(s.Descriptor)
}

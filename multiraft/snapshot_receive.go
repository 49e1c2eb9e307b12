package multiraft

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/rafttrace"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
)

// receiveTimeout is how long a snapshot may be silent before it is abandoned.
const receiveTimeout = 30 * time.Second

var (
	errNotNeeded = errors.New("the replica does not need the snapshot")
	errLost      = errors.New("a previous snapshot failed to install")
)

// snapshotReceiver receives snapshots, a few at once.
type snapshotReceiver struct {
	host *Host
	mu   struct {
		sync.Mutex
		imports map[ids.RangeID]*snapshotImport
	}
}

func newSnapshotReceiver(h *Host) *snapshotReceiver {
	v := &snapshotReceiver{host: h}
	v.mu.imports = make(map[ids.RangeID]*snapshotImport)
	return v
}

// snapshotImport is a snapshot that is being received, by a goroutine of its own.
type snapshotImport struct {
	host    *Host
	from    ids.NodeID
	session uint64
	header  snapshotHeader
	parts   chan snapshotPart // holds all calls that may be under way
	// stop is closed, under the receiver's lock, when a newer snapshot of the range arrives.
	stop    chan struct{}
	stopped bool // guarded by the receiver's lock
}

type snapshotPart struct {
	body  []byte
	kind  snapshotKind
	reply func([]byte, error)
}

// HandleSnapshot serves transport.MethodSnapshot for this host's ranges.
func (h *Host) HandleSnapshot(from ids.NodeID, payload []byte, reply func([]byte, error)) {
	body, t, ok := splitTrailer(payload)
	if !ok {
		reply(nil, h.refuse(0, "malformed call"))
		return
	}
	part := snapshotPart{body, t.kind, reply}
	v := h.receiver
	if t.kind == snapshotBegin {
		if err := v.begin(from, t, part); err != nil {
			reply(nil, h.refuse(t.r, err.Error()))
		}
		return
	}
	if err := v.pass(from, t, part); err != nil {
		reply(nil, h.refuse(t.r, err.Error()))
	}
}

// pass sends a call to its snapshot's goroutine. The lock is held until the call is in the channel, because
// the snapshot may be ending. When it ends, it answers the calls in the channel, after no more can arrive.
func (v *snapshotReceiver) pass(from ids.NodeID, t trailer, part snapshotPart) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	im := v.mu.imports[t.r]
	if im == nil || im.from != from || im.session != t.session {
		return errors.New("no such incoming snapshot")
	}
	select {
	case im.parts <- part:
		return nil
	default:
		return errors.New("more chunks than expected")
	}
}

func (h *Host) refuse(r ids.RangeID, reason string) error {
	return &ids.UnavailableError{Range: r, Reason: "snapshot: " + reason}
}

// begin starts the goroutine of a new snapshot.
func (v *snapshotReceiver) begin(from ids.NodeID, t trailer, part snapshotPart) error {
	header, err := decodeSnapshotHeader(part.body)
	if err != nil || header.state.Descriptor.ID != t.r {
		return errors.Join(errMalformed, err)
	}
	im := &snapshotImport{
		host: v.host, from: from, session: t.session, header: header, parts: make(chan snapshotPart, windowMax+2),
		stop: make(chan struct{}),
	}
	obsolete := v.superseded(im)
	v.host.mu.RLock()
	defer v.host.mu.RUnlock()
	if v.host.mu.closed { // otherwise Close waits for the goroutine
		return ErrClosed
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if old := v.mu.imports[t.r]; old != nil && old == obsolete && !old.stopped {
		old.stopped = true
		close(old.stop)
	}
	if v.mu.imports[t.r] != nil || len(v.mu.imports) >= importsMax {
		return errors.New("too many incoming snapshots, try later")
	}
	for _, o := range v.mu.imports {
		if o.header.state.Descriptor.Span.Overlaps(header.state.Descriptor.Span) {
			return errors.New("an overlapping snapshot is being received")
		}
	}
	v.mu.imports[t.r] = im
	im.parts <- part
	v.host.loops.Go(func() {
		err := im.run()
		v.mu.Lock()
		delete(v.mu.imports, t.r)
		v.mu.Unlock()
		im.refuseRest(err)
	})
	return nil
}

// superseded returns the snapshot in flight that has to give way to im, or nil.
func (v *snapshotReceiver) superseded(im *snapshotImport) *snapshotImport {
	v.mu.Lock()
	old := v.mu.imports[im.header.state.Descriptor.ID]
	v.mu.Unlock()
	switch {
	case old == nil:
	case im.header.isSeed():
		// Candidates retry with every election, so no long transfer would finish if they could interrupt it.
		if old.from == im.from || !v.host.alive(old.from) {
			return old
		}
	case old.header.term <= im.header.term:
		// A leader sends one snapshot at a time, and none after it was deposed. So the old one will not be
		// completed.
		return old
	}
	return nil
}

// run receives the snapshot from begin to end.
func (im *snapshotImport) run() error {
	begin := <-im.parts
	sm, err := im.admit()
	if err != nil {
		begin.reply(nil, im.host.refuse(im.header.state.Descriptor.ID, err.Error()))
		return err
	}
	in, err := im.host.cfg.Engine.NewImport(im.header.state.Descriptor.ID, im.header.state.Descriptor.Span)
	if err != nil {
		begin.reply(nil, im.host.refuse(im.header.state.Descriptor.ID, err.Error()))
		return err
	}
	begin.reply(nil, nil)
	last, err := im.receive(in)
	if err == nil {
		err = im.finish(in, sm)
	}
	result := "ok"
	if err != nil {
		result = "failed"
		if aerr := in.Abort(); aerr != nil {
			im.host.log.Warn("failed to remove the files of an abandoned snapshot; they stay until the next start", zap.Error(aerr))
		}
	}
	im.host.metrics.snapshots.WithLabelValues("received", result).Inc()
	if last.reply != nil {
		if err != nil {
			last.reply(nil, im.host.refuse(im.header.state.Descriptor.ID, err.Error()))
		} else {
			last.reply(nil, nil)
		}
	}
	return err
}

// admit decides whether the snapshot may be received. Its replica must exist here, or AcceptSnapshot must
// accept it. The replica must never have been removed. The snapshot may share keys only with replicas of
// ranges that its range has absorbed. sm is set if the replica has to be created.
func (im *snapshotImport) admit() (sm StateMachine, err error) {
	h, d := im.host, im.header.state.Descriptor
	if err := im.checkSeed(); err != nil {
		return nil, err
	}
	h.mu.RLock()
	near := h.mu.byStart.Around(d.Span)
	h.mu.RUnlock()
	for _, g := range near {
		other := g.desc.Load()
		if g.r != d.ID && other.Span.Overlaps(d.Span) && (h.cfg.Displace == nil || !d.Outlives(other)) {
			return nil, fmt.Errorf("it overlaps the replica of range %d", g.r)
		}
	}
	if g := h.Group(d.ID); g != nil {
		if g.replica != im.header.to {
			return nil, fmt.Errorf("the replica here is %d, not %d", g.replica, im.header.to)
		}
		return nil, nil
	}
	gone, err := h.cfg.Engine.Tombstone(d.ID)
	switch {
	case err != nil:
		return nil, err
	case gone >= im.header.to:
		return nil, fmt.Errorf("replica %d was removed from this node", im.header.to)
	case h.cfg.AcceptSnapshot == nil:
		return nil, errors.New("the range has no replica here")
	}
	return h.cfg.AcceptSnapshot(im.header.state)
}

// receive receives the chunks. It returns the last call, whose answer is the outcome.
func (im *snapshotImport) receive(in *storage.Import) (last snapshotPart, err error) {
	t := time.NewTimer(receiveTimeout)
	defer t.Stop()
	for {
		var p snapshotPart
		select {
		case p = <-im.parts:
		case <-t.C:
			return last, errors.New("the sender timed out")
		case <-im.stop:
			return last, errors.New("superseded by a newer snapshot")
		case <-im.host.ctx.Done():
			return last, ErrClosed
		}
		t.Reset(receiveTimeout)
		switch p.kind {
		case snapshotEnd:
			return p, nil
		case snapshotChunk:
			im.host.metrics.snapshotBytes.WithLabelValues("received").Add(float64(len(p.body)))
			if err := in.Add(p.body); err != nil {
				return p, err
			}
			p.reply(nil, nil)
		default:
			return p, errMalformed
		}
	}
}

// refuseRest answers the remaining calls of a snapshot that has ended.
func (im *snapshotImport) refuseRest(err error) {
	reason := "it ended"
	if err != nil {
		reason = err.Error()
	}
	for {
		select {
		case p := <-im.parts:
			p.reply(nil, im.host.refuse(im.header.state.Descriptor.ID, reason))
		default:
			return
		}
	}
}

// incomingSnapshot is a complete snapshot that waits until raft accepts it.
type incomingSnapshot struct {
	msg     *raftpb.Message
	state   storage.RangeState
	verdict chan verdict // exactly one, from the group or the log writer
}

type verdict struct {
	hard *raftpb.HardState
	err  error
}

// install is called by the log writer when everything before the snapshot is written.
func (in *incomingSnapshot) install(hard *raftpb.HardState) { in.say(verdict{hard: hard}) }

// finish reports that the snapshot was not accepted.
func (in *incomingSnapshot) finish(err error) { in.say(verdict{err: err}) }

func (in *incomingSnapshot) say(v verdict) {
	select {
	case in.verdict <- v:
	default: // there already was one
	}
}

// displace stops the replicas that the snapshot replaces.
func (im *snapshotImport) displace() ([]ids.RangeID, error) {
	if im.host.cfg.Displace == nil {
		return nil, nil
	}
	gone, err := im.host.cfg.Displace(im.header.state.Descriptor)
	if err == nil && im.host.ctx.Err() != nil {
		err = ErrClosed // the replicas may still be running, see Host.Remove
	}
	return gone, err
}

// finish asks raft about a complete snapshot, and installs it if raft accepts it.
func (im *snapshotImport) finish(i *storage.Import, sm StateMachine) error {
	h, s := im.host, im.header.state
	if err := im.checkSeed(); err != nil {
		return err
	}
	g := h.Group(s.Descriptor.ID)
	if sm != nil {
		if g != nil {
			return errors.New("the replica was created in the meantime")
		}
		s.HardState = newHardState(im.header.term, 0, s.Applied.Index)
		s.Truncated = storage.EntryID{Term: s.Applied.Term, Index: s.Applied.Index}
		s.Last = s.Applied.Index
		gone, err := im.displace()
		if err != nil {
			return err
		}
		if err := im.install(i, s, gone); err != nil {
			return err
		}
		_, err = h.add(GroupConfig{State: s, StateMachine: sm}, true)
		return err
	}
	if g == nil {
		return errRemoved
	}
	in := &incomingSnapshot{msg: im.header.message(), state: s, verdict: make(chan verdict, 1)}
	g.enqueue(command{kind: commandSnapshot, snapshot: in})
	var v verdict
	select {
	case v = <-in.verdict:
	case <-h.ctx.Done():
		return ErrClosed
	}
	if v.err != nil {
		return v.err
	}
	in.state.HardState = v.hard
	gone, err := im.displace()
	if errors.Is(err, ErrClosed) {
		return err // the replica itself is not damaged
	}
	if err == nil {
		err = im.install(i, in.state, gone)
	}
	g.lost.Store(err != nil)
	g.complete(completion{installed: in, err: err})
	h.writer.unblock(g)
	return err
}

// install replaces the replica's state, and the displaced replicas, by the snapshot.
func (im *snapshotImport) install(i *storage.Import, s storage.RangeState, displaced []ids.RangeID) error {
	im.trace(rafttrace.BeforeInstall)
	if err := i.Finish(s, displaced); err != nil {
		return err
	}
	im.trace(rafttrace.AfterInstall)
	return nil
}

// stepSnapshot lets raft decide about a snapshot, in the group's turn.
func (g *Group) stepSnapshot(in *incomingSnapshot) {
	if !g.installing {
		// Earlier messages may commit entries, and none can be applied during the installation.
		g.processReady()
	}
	if g.installing || g.waiting || g.reloading {
		in.finish(errors.New("another snapshot is being installed, or an entry is being applied"))
		return
	}
	g.heardLeader = true
	g.incoming = in
	g.step(in.msg)
	g.takeReady()
	if g.incoming != nil {
		g.incoming = nil
		in.finish(errNotNeeded)
	}
}

// acceptIncoming returns the received snapshot that raft has accepted. The log then begins after it.
func (g *Group) acceptIncoming(snap *raftpb.Snapshot) *incomingSnapshot {
	in := g.incoming
	at := storage.EntryID{Term: snap.GetMetadata().GetTerm(), Index: snap.GetMetadata().GetIndex()}
	if in == nil || in.state.Applied.Index != at.Index || in.state.Applied.Term != at.Term {
		panic(fmt.Sprintf("raft accepted a snapshot at %+v that was never received", at))
	}
	g.incoming, g.installing = nil, true
	g.log.reset(at)
	g.log.conf = in.state.ConfState
	g.truncatePending = truncation{}
	g.hardPending = true // the job always contains a hard state
	return in
}

// restored is called after the ingest of a snapshot.
func (g *Group) restored(in *incomingSnapshot) {
	g.installing = false
	in.state.Truncated = storage.EntryID{Term: in.state.Applied.Term, Index: in.state.Applied.Index}
	in.state.Last = in.state.Applied.Index
	s := in.state
	g.applied = s.Truncated
	g.status.Applied = s.Applied.Index
	g.truncator = truncator{now: g.truncator.now}
	g.SetDescriptor(s.Descriptor)
	g.callback(func() error { return g.sm.Restored(g, s) })
}

package snapshot

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	"go.uber.org/zap"
)

// IdleTimeout is how long a receiver waits for the next call before it abandons a snapshot.
const IdleTimeout = 30 * time.Second

var errClosed = errors.New("the node is shutting down")

// Admit decides whether a snapshot may be received. If so, it returns the function that installs it when it is complete.
type Admit func(*Header) (install func(*storage.Import) error, err error)

// Receiver receives snapshots, a few at a time. It is safe for concurrent use.
type Receiver struct {
	// DropHistory, if set, runs before each defragmentation. It must be set before the first call.
	DropHistory func(context.Context)

	env   Env
	admit Admit
	alive func(ids.NodeID) bool

	compact func(context.Context) error // the engine's
	ctx     context.Context             // ends with Close
	stop    context.CancelFunc
	running sync.WaitGroup
	mu      struct {
		sync.Mutex
		incoming map[ids.RangeID]*incoming
		rejected map[ids.RangeID]rejection
		replays  map[ids.RangeID]replayClaim
		freeing  bool      // see freeGarbageLocked
		freedAt  time.Time // when that last ended
		closed   bool
	}
}

// incoming is a snapshot that is being received, by a goroutine of its own.
type incoming struct {
	from    ids.NodeID
	session uint64
	header  Header
	calls   chan call // has room for all calls that may be in flight
	abort   context.CancelCauseFunc

	claimed int64  // disk space; guarded by Receiver.mu
	freeMin uint64 // the snapshot fails if less space is free
	lacks   int64  // disk space, once the snapshot has failed for that reason
}

type call struct {
	body  []byte
	kind  Kind
	reply func([]byte, error)
}

// respond sends the result of a call for range r.
func (c call) respond(r ids.RangeID, err error) {
	if err != nil {
		err = &ids.UnavailableError{Range: r, Reason: "snapshot: " + err.Error()}
	}
	c.reply(nil, err)
}

// NewReceiver returns a receiver. alive reports whether a node is reachable.
func NewReceiver(env Env, admit Admit, alive func(ids.NodeID) bool) *Receiver {
	r := &Receiver{env: env, admit: admit, alive: alive, compact: env.Engine.Compact}
	r.ctx, r.stop = context.WithCancel(context.Background())
	r.mu.replays = make(map[ids.RangeID]replayClaim)
	r.mu.incoming = make(map[ids.RangeID]*incoming)
	r.mu.rejected = make(map[ids.RangeID]rejection)
	return r
}

// Close abandons the snapshots in flight, and waits for those that are being installed.
func (r *Receiver) Close() {
	r.mu.Lock()
	r.mu.closed = true
	for _, in := range r.mu.incoming {
		in.abort(errClosed)
	}
	r.mu.Unlock()
	r.stop()
	r.running.Wait()
}

// Handle serves a call of transport.MethodSnapshot. It does not block, and every call gets exactly one reply.
func (r *Receiver) Handle(from ids.NodeID, payload []byte, reply func([]byte, error)) {
	body, t, ok := Split(payload)
	c, err := call{body, t.Kind, reply}, errMalformed
	if ok && t.Kind == Begin {
		err = r.begin(from, t, c)
	} else if ok {
		err = r.forward(from, t, c)
	}
	if err != nil {
		c.respond(t.Range, err)
	}
}

// forward passes a call to its snapshot's goroutine. It holds the lock until the call is in the channel, because
// a snapshot that ends drains the channel only once, after it is unregistered.
func (r *Receiver) forward(from ids.NodeID, t Trailer, c call) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	in := r.mu.incoming[t.Range]
	if in == nil || in.from != from || in.session != t.Session {
		return errors.New("no such incoming snapshot")
	}
	select {
	case in.calls <- c:
		return nil
	default:
		return errors.New("more chunks than expected")
	}
}

// begin starts the goroutine of a new snapshot.
func (r *Receiver) begin(from ids.NodeID, t Trailer, c call) error {
	header, err := DecodeHeader(c.body)
	if err != nil || header.State.Descriptor.ID != t.Range {
		return errors.Join(errMalformed, err)
	}
	in := &incoming{from: from, session: t.Session, header: header, calls: make(chan call, windowMax+2)}
	r.supersede(in)
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mu.closed {
		return errClosed
	}
	r.forgetRejectionsLocked()
	r.noteRetryLocked(t.Range, header.To)
	if r.mu.incoming[t.Range] != nil || len(r.mu.incoming) > importsMax || len(r.mu.incoming) == importsMax && !header.Repair {
		return errTooMany
	}
	for _, other := range r.mu.incoming {
		if other.header.State.Descriptor.Span.Overlaps(header.State.Descriptor.Span) {
			return errOverlapping
		}
	}
	ctx, abort := context.WithCancelCause(context.Background())
	r.mu.incoming[t.Range], in.abort = in, abort
	r.running.Go(func() {
		defer abort(nil)
		err := r.run(ctx, in, c)
		r.mu.Lock()
		delete(r.mu.incoming, t.Range)
		first := r.noteSpaceLocked(in, err)
		r.mu.Unlock()
		if first {
			r.env.Logger.Warn("rejected a snapshot; the replica counts as failed until one fits",
				zap.Uint64("range", uint64(t.Range)), zap.Error(err))
		}
		if err == nil {
			err = errors.New("it ended")
		}
		for len(in.calls) > 0 {
			(<-in.calls).respond(t.Range, err)
		}
	})
	return nil
}

// supersede aborts the range's snapshot in flight if it has to give way to a new one.
func (r *Receiver) supersede(in *incoming) {
	r.mu.Lock()
	old := r.mu.incoming[in.header.State.Descriptor.ID]
	r.mu.Unlock()
	if old == nil {
		return
	}
	// A leader sends one snapshot at a time, and none after it was deposed. So the old one will not complete.
	obsolete := old.header.Term <= in.header.Term
	if in.header.isSeed() {
		// Candidates retry with every election, so no long transfer would finish if they could interrupt it.
		obsolete = old.from == in.from || !r.alive(old.from)
	}
	if obsolete {
		old.abort(errors.New("superseded by a newer snapshot"))
	}
}

// run receives and installs a snapshot, starting with its Begin call.
func (r *Receiver) run(ctx context.Context, in *incoming, begin call) error {
	id := in.header.State.Descriptor.ID
	tables, install, err := r.open(in)
	if begin.respond(id, err); err != nil {
		return err
	}
	last, err := r.receive(ctx, in, tables)
	if err == nil {
		err = in.header.checkSeed(r.env.Engine) // the replica may have been created during the transfer
	}
	if err == nil {
		err = install(tables)
	}
	if err != nil {
		if err := tables.Abort(); err != nil {
			r.env.Logger.Warn("failed to remove the files of an abandoned snapshot; they stay until the next start", zap.Error(err))
		}
	}
	r.env.count("received", err)
	if last.reply != nil {
		last.respond(id, err)
	}
	return err
}

// open admits a snapshot and prepares its import.
func (r *Receiver) open(in *incoming) (tables *storage.Import, install func(*storage.Import) error, err error) {
	h := &in.header
	if err := h.checkSeed(r.env.Engine); err != nil {
		return nil, nil, err
	}
	if install, err = r.admit(h); err != nil {
		return nil, nil, err
	}
	if err := r.claimSpace(in); err != nil {
		return nil, nil, err
	}
	if tables, err = r.env.Engine.NewImport(h.State.Descriptor.ID, h.State.Descriptor.Span); err == nil {
		tables.Repair = h.Repair
	}
	return tables, install, err
}

// receive writes the chunks. It returns the last call, which has no reply yet.
func (r *Receiver) receive(ctx context.Context, in *incoming, tables *storage.Import) (last call, err error) {
	idle := time.NewTimer(IdleTimeout)
	defer idle.Stop()
	for received := int64(0); ; {
		var c call
		select {
		case c = <-in.calls:
		case <-idle.C:
			return last, errors.New("the sender timed out")
		case <-ctx.Done():
			return last, context.Cause(ctx)
		}
		if c.kind == End {
			return c, nil
		}
		received += int64(len(c.body))
		if err := r.checkSpace(in, received, len(c.body)); err != nil {
			return c, err
		}
		r.env.Bytes.WithLabelValues("received").Add(float64(len(c.body)))
		if err := tables.Add(c.body); err != nil {
			return c, err
		}
		c.reply(nil, nil)
		idle.Reset(IdleTimeout)
	}
}

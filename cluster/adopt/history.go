package adopt

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// A source that is restored or replaced keeps its cluster ID, and soon passes its old revision. Only an unbroken watch
// proves that it still has the same history. The checks in this file keep a copy from being overwritten with another
// history, because it may be all that is left of the first. A comparison of all keys finds what they miss.

// witnessKeyMax keeps the record small.
const witnessKeyMax = 1024

// Witness is the newest put that was read from the source. A source that has lost any put has also lost that one.
type Witness struct {
	Key      []byte `json:"key"`
	Revision int64  `json:"revision"`
	Sum      uint32 `json:"sum"`             // of the value
	Until    int64  `json:"until,omitempty"` // the last revision that has the key, once it is deleted or no longer watched
	// Missed is the revision of the newest put that could not become the witness.
	Missed int64 `json:"missed,omitempty"`
}

// note takes a key of a page or of an event. That of a deletion has no create revision.
func (w *Witness) note(kv *mvccpb.KeyValue) {
	switch {
	case kv.ModRevision < w.Revision:
	case kv.CreateRevision != 0 && len(kv.Key) > witnessKeyMax:
		w.Missed = max(w.Missed, kv.ModRevision)
	case kv.CreateRevision != 0:
		*w = Witness{Key: kv.Key, Revision: kv.ModRevision, Sum: crc32.ChecksumIEEE(kv.Value), Missed: w.Missed}
	case !bytes.Equal(kv.Key, w.Key):
	case kv.ModRevision == w.Revision: // one transaction has put and deleted it, so no read finds it
		*w = Witness{Missed: kv.ModRevision}
	default:
		w.Until = cmp.Or(w.Until, kv.ModRevision-1)
	}
}

func (w *Witness) matches(kv *mvccpb.KeyValue) bool {
	return kv != nil && kv.ModRevision == w.Revision && crc32.ChecksumIEEE(kv.Value) == w.Sum
}

// lastSeen returns the newest revision that is known to have the put, given that of the last event.
func (w *Witness) lastSeen(applied int64) int64 { return cmp.Or(w.Until, max(w.Revision, applied)) }

// replayMax limits the revisions that a complete copy asks a watch to replay, because etcd loads them all at once.
const replayMax = 10_000

var errLongGap = errors.New("replaying the missed changes could exhaust the source's memory")

// watchSource opens the source's watch. Nothing that was verified before it counts.
func (s *session) watchSource(ctx context.Context) (err error) {
	s.leases.forgetSource()
	if s.rec.recopying() {
		return s.beginRecheck(ctx)
	}
	if s.rec.Phase != Copying {
		s.beginComparison()
		if h, err := s.src.header(ctx, 0); err != nil {
			return err
		} else if h.Revision-s.events.revision > replayMax {
			return cmp.Or(s.checkWitness(ctx, s.events.revision), errLongGap)
		}
	}
	if s.events.reset(s.events.revision); !s.atFirstKey() {
		if _, err = s.nextEvents(ctx, s.events.revision); err != nil && !compacted(err) {
			return err
		}
	}
	return cmp.Or(s.checkWitness(ctx, s.events.revision), err)
}

// errWatchBroken makes a step start again.
var errWatchBroken = errors.New("lost the watch")

// nextEvents is feed.next for the source. Without new events, it still checks that the watch is unbroken.
func (s *session) nextEvents(ctx context.Context, target int64) ([]*mvccpb.Event, error) {
	if s.rec.From.Snapshot != "" {
		return nil, nil
	}
	events, err := s.events.next(ctx, target)
	if transient(err) {
		return nil, fmt.Errorf("%w: %w", errWatchBroken, err)
	}
	return events, err
}

// checkWitness stops the adoption if the source lacks the witness, given the revision of the last event that it has seen.
func (s *session) checkWitness(ctx context.Context, applied int64) error {
	_, err := s.findWitness(ctx, applied)
	return err
}

// findWitness is checkWitness, and reports whether the source has the put, in its history or as a current key.
func (s *session) findWitness(ctx context.Context, applied int64) (found bool, _ error) {
	w := s.rec.Witness
	if w.Revision == 0 {
		return false, nil
	}
	key, revision := []string{string(w.Key)}, w.lastSeen(applied)
	switch kvs, err := s.src.get(ctx, key, revision); {
	case compacted(err):
		kvs, err = s.src.get(ctx, key, 0)
		return err == nil && w.matches(kvs[0]), err
	case errors.Is(err, rpctypes.ErrGRPCFutureRev):
		return false, s.diverged(ctx, "it went back behind revision %d", revision)
	case err != nil:
		return false, err
	case !w.matches(kvs[0]):
		return false, s.diverged(ctx, "it lacks the put of %.200q at revision %d", s.src.key(w.Key), w.Revision)
	}
	return true, nil
}

func (s *session) checkSource(ctx context.Context, h *pb.ResponseHeader) error {
	switch seen := max(s.events.revision, s.rec.Ahead); {
	case h.ClusterId != s.rec.ClusterID:
		return fmt.Errorf("the source has the ID %x, expected %x: correct its address, or abort the adoption and start it again",
			h.ClusterId, s.rec.ClusterID)
	case h.Revision < seen:
		return s.diverged(ctx, "it went back from revision %d to %d", seen, h.Revision)
	}
	s.rec.Highest = max(s.rec.Highest, h.Revision)
	return nil
}

// diverged stops the adoption until the operator has chosen between the two histories.
func (s *session) diverged(ctx context.Context, format string, args ...any) error {
	s.rec.Diverged, s.rec.Compared = fmt.Sprintf(format, args...), Point{}
	s.rec.Unexplained = ""
	return cmp.Or(s.commit(ctx), s.rec.checkHistory())
}

var errDiverged = errors.New("the source seems to be restored or replaced")

// checkHistory returns the stored reason for which the adoption has stopped, if any.
func (r *Record) checkHistory() error {
	text, remedy := r.stopReason()
	switch {
	case text == "":
		return nil
	case r.Unexplained == "":
		return fmt.Errorf("%w: %s; %s", errDiverged, r.Diverged, remedy)
	}
	return fmt.Errorf("%s: %s", text, remedy)
}

// stopReason says why the copy is kept as it is, or returns "".
func (r *Record) stopReason() (text, remedy string) {
	force := fmt.Sprintf("open the copy with pontoon adopt cut %s --force", r.Name)
	if r.Diverged != sourceTenantEnded {
		force = "shut the source down and " + force
	}
	switch {
	case r.Unexplained != "":
		return r.Unexplained, fmt.Sprintf("delete them with pontoon adopt start %s --accept-deletions, or %s", r.Name, force)
	case r.Diverged != "":
		return fmt.Sprintf("%v: %s", errDiverged, r.Diverged), fmt.Sprintf("overwrite the copy with pontoon adopt start %s --recopy, or %s", r.Name, force)
	}
	return "", ""
}

// NeedsRecopy reports whether Recopy would change the copy.
func (r *Record) NeedsRecopy() bool {
	return (r.stuck() || r.LacksOrder()) && !r.Phase.IsCut() && r.Phase != Aborting
}

func (r *Record) stuck() bool { return r.Diverged != "" || r.rollingBack() }

// RecopyOverwrites reports whether Recopy gives up the copy, and does not merely reorder it. A snapshot file cannot have
// lost any writes since, so it needs no checks.
func (r *Record) RecopyOverwrites() bool { return r.stuck() || r.From.Snapshot != "" }

// Recopy gives up a copy that has stopped, which Follow or Cut then overwrites with the source's present keys. If it only
// lacks the source's order, they write it again after the checks that follow a gap in the watch.
func (a *Adopter) Recopy(ctx context.Context, name string) error {
	s, err := a.takeOver(ctx, name)
	if err != nil || !s.rec.NeedsRecopy() {
		return err
	}
	if err := s.connect(ctx); err != nil { // without a source, the copy is all there is
		return err
	}
	r := &s.rec
	if !r.RecopyOverwrites() {
		r.Reordering, r.Replayed = true, 0
		return s.skipGap(ctx, "the copy lacks the order of the source's revisions")
	}
	r.SourceCreated = nil
	r.Diverged, r.Unexplained = "", ""
	r.Witness, r.Applied, r.Ahead = Witness{}, 0, 0
	return s.overwrite(ctx, "--recopy is overwriting the copy")
}

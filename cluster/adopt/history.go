package adopt

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"

	"github.com/pontoon-kv/pontoon/internal/text/humanize"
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
	Until    int64  `json:"until,omitempty"` // the last revision that has the key, once it is deleted
}

// note takes a key of a page or of an event. That of a deletion has no create revision.
func (w *Witness) note(kv *mvccpb.KeyValue) {
	switch {
	case kv.ModRevision < w.Revision || len(kv.Key) > witnessKeyMax:
	case kv.CreateRevision != 0:
		*w = Witness{Key: kv.Key, Revision: kv.ModRevision, Sum: crc32.ChecksumIEEE(kv.Value)}
	case !bytes.Equal(kv.Key, w.Key):
	case kv.ModRevision == w.Revision: // one transaction has put and deleted it, so no read finds it
		*w = Witness{}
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
	if s.leases.current = false; s.rec.Phase != Copying {
		s.beginComparison()
		if h, err := s.src.header(ctx, 0); err != nil {
			return err
		} else if h.Revision-s.events.revision > replayMax {
			return cmp.Or(s.checkWitness(ctx), errLongGap)
		}
	}
	if s.events.reset(s.events.revision); !s.atFirstKey() {
		if _, err = s.nextEvents(ctx, s.events.revision); err != nil && !compacted(err) {
			return err
		}
	}
	return cmp.Or(s.checkWitness(ctx), err)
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

func (s *session) checkWitness(ctx context.Context) error {
	w := s.rec.Witness
	if w.Revision == 0 {
		return nil
	}
	revision := w.lastSeen(s.events.revision)
	switch kvs, err := s.src.get(ctx, []string{string(w.Key)}, revision); {
	case compacted(err):
	case errors.Is(err, rpctypes.ErrGRPCFutureRev):
		return s.diverged(ctx, "it went back behind revision %d", revision)
	case err != nil:
		return err
	case !w.matches(kvs[0]):
		return s.diverged(ctx, "it lacks the put of %.200q at revision %d", s.src.key(w.Key), w.Revision)
	}
	return nil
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

// skipGap copies all keys again, instead of applying the changes that the copy lacks.
func (s *session) skipGap(ctx context.Context, why string) error {
	if err := s.checkClosed(ctx); err != nil { // or the source would be blamed for the writes of clients
		return err
	}
	s.adopter.Notice(s.rec.Name + ": checking all keys again, because " + why)
	s.changes++
	trusted := s.rec.Whole.Source
	if s.rec.Phase == Copying {
		trusted = s.rec.Trusted
	}
	if trusted != 0 {
		if err := s.checkOldKeys(ctx, trusted); err != nil {
			return err
		}
	}
	return s.beginCopy(ctx, why, trusted)
}

// checkOldKeys checks that the copy has what the source claims to have had at a revision. It changes no key.
func (s *session) checkOldKeys(ctx context.Context, revision int64) error {
	var survivors, permanent bool
	var missing missingKeys
	plausible := func(want, have *mvccpb.KeyValue) bool {
		if want == nil {
			missing.add(have)
		}
		if permanent = permanent || have != nil && have.Lease == 0; want == nil || want.CreateRevision > revision {
			return true
		}
		survivors = true
		return have != nil && (want.ModRevision > revision || same(want, have))
	}
	err := s.adopter.pacedScan(ctx, s.src, s.spans, func(p *page) error {
		return s.diff(ctx, p, plausible, func(kvs map[string]*mvccpb.KeyValue) error {
			return s.diverged(ctx, "its key %.200q differs from the copy of revision %d", s.rec.Prefix+firstKey(kvs), revision)
		})
	})
	if err != nil {
		return err
	}
	if permanent && !survivors {
		return s.diverged(ctx, "it has lost all keys of revision %d", revision)
	}
	return s.checkDeletions(ctx, missing)
}

// missingKeys describes the keys that only the copy has.
type missingKeys struct {
	count     int
	permanent int    // those without a lease
	first     string // of the permanent ones
}

func (m *missingKeys) add(kv *mvccpb.KeyValue) {
	if m.count++; kv.Lease != 0 {
		return
	}
	if m.permanent++; m.permanent == 1 || string(kv.Key) < m.first {
		m.first = string(kv.Key)
	}
}

// checkDeletions decides whether to delete keys whose deletion no watch has reported. Without its history, a source that
// has lost keys in a restore can look exactly like one that has deleted them, so only the witness or the operator can
// tell. Keys with leases are expected to disappear.
func (s *session) checkDeletions(ctx context.Context, m missingKeys) error {
	if m.count == 0 {
		return nil
	}
	if ok, err := s.provesNoLoss(ctx); ok || err != nil {
		return err
	}
	if m.permanent > 0 && !s.adopter.AcceptDeletions {
		return fmt.Errorf("the source lacks %s of the copy, such as %.100q, and its history cannot rule out a restore: repeat the command "+
			"with --accept-deletions, or shut the source down and open the copy with pontoon adopt cut %s --force",
			humanize.GroupedCount(m.permanent, "key"), s.rec.Prefix+m.first, s.rec.Name)
	}
	s.adopter.Notice(fmt.Sprintf("%s: deleting %s (%d with leases) that the source has deleted, or lost in a restore; "+
		"revision %d of the copy has them until it is compacted",
		s.rec.Name, humanize.GroupedCount(m.count, "key"), m.count-m.permanent, s.revision))
	return nil
}

// provesNoLoss reports whether the source still has the copy's newest put, in its history or as a current key.
func (s *session) provesNoLoss(ctx context.Context) (bool, error) {
	w := s.rec.Witness
	if w.Revision == 0 || s.rec.Phase == Copying { // the keys that a copy has not reached may be newer than its witness
		return false, nil
	}
	key := []string{string(w.Key)}
	kvs, err := s.src.get(ctx, key, w.lastSeen(s.events.revision))
	if compacted(err) {
		kvs, err = s.src.get(ctx, key, 0)
	}
	return err == nil && w.matches(kvs[0]), err
}

// diverged stops the adoption until the operator has chosen between the two histories.
func (s *session) diverged(ctx context.Context, format string, args ...any) error {
	s.rec.Diverged, s.rec.Compared = fmt.Sprintf(format, args...), Point{}
	return cmp.Or(s.commit(ctx), s.rec.checkHistory())
}

var errDiverged = errors.New("the source seems to be restored or replaced")

func (r *Record) checkHistory() error {
	if r.Diverged == "" {
		return nil
	}
	return fmt.Errorf("%w: %s; %s", errDiverged, r.Diverged, r.divergedRemedy())
}

func (r *Record) divergedRemedy() string {
	first := "shut the source down and "
	if r.Diverged == sourceTenantEnded {
		first = ""
	}
	return fmt.Sprintf("overwrite the copy with pontoon adopt start %s --recopy, or %sopen the copy with pontoon adopt cut %[1]s --force", r.Name, first)
}

// Recopy accepts the present history of a source that has diverged. Follow then overwrites the copy with it.
func (a *Adopter) Recopy(ctx context.Context, name string) error {
	s, err := a.takeOver(ctx, name)
	if err != nil || s.rec.Diverged == "" || s.rec.Phase.IsCut() || s.rec.Phase == Aborting {
		return err
	}
	r := &s.rec
	r.SourceCreated = nil
	r.Diverged, r.Witness, r.Whole, r.Applied, r.Ahead = "", Witness{}, Point{}, 0, 0
	return s.beginCopy(ctx, "the source was restored or replaced", 0)
}

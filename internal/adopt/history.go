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
	revision := cmp.Or(w.Until, max(w.Revision, s.events.revision))
	switch kvs, err := s.src.get(ctx, []string{string(w.Key)}, revision); {
	case compacted(err):
	case errors.Is(err, rpctypes.ErrGRPCFutureRev):
		return s.diverged(ctx, "it went back behind revision %d", revision)
	case err != nil:
		return err
	case kvs[0].GetModRevision() != w.Revision || crc32.ChecksumIEEE(kvs[0].Value) != w.Sum:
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
	plausible := func(want, have *mvccpb.KeyValue) bool {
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
	if err == nil && permanent && !survivors {
		return s.diverged(ctx, "it has lost all keys of revision %d", revision)
	}
	return err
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
	return fmt.Sprintf("overwrite the copy with pontoon adopt start %s --recopy, or shut the source down and open the copy with "+
		"pontoon adopt cut %[1]s --force", r.Name)
}

// Recopy accepts the present history of a source that has diverged. Follow then overwrites the copy with it.
func (a *Adopter) Recopy(ctx context.Context, name string) error {
	s, err := a.takeOver(ctx, name)
	if err != nil || s.rec.Diverged == "" || s.rec.Phase.IsCut() || s.rec.Phase == Aborting {
		return err
	}
	r := &s.rec
	r.Diverged, r.Witness, r.Whole, r.Applied, r.Ahead = "", Witness{}, Point{}, 0, 0
	return s.beginCopy(ctx, "the source was restored or replaced", 0)
}

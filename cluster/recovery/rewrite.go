package recovery

import (
	"bytes"
	"cmp"
	"errors"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/jump"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
)

// The lost replicas may have been ahead of the survivor, and other nodes remember the numbers that they used:
// the sequencer their terms, routers their generations, feeds their log indexes. So a rebuild skips far more of each than
// a survivor can lag behind. For the revisions, see package jump.
const (
	skip        = jump.Rebuild // terms, generations, epochs, range ids, versions of settings
	replicaSkip = 1 << 10
	indexSkip   = 1 << 32
)

// Rebuilds returns how many recoveries have rebuilt a range.
func Rebuilds(d *ids.Descriptor) uint64 { return uint64(d.Generation / skip) }

var errChanged = errors.New("the replica changed after it was surveyed")

// unchanged returns the stored state of a replica if its log still ends where it did in the survey.
func unchanged(e *storage.Engine, r *Replica) (storage.RangeState, error) {
	s, there, err := e.Range(r.Desc.ID)
	if err != nil || !there {
		return s, cmp.Or(err, errChanged)
	}
	now, err := describe(e, r.Node, &s)
	if err == nil && (now.ID != r.ID || now.Last != r.Last) {
		err = errChanged
	}
	return s, err
}

// CommitTail marks the whole log of a stopped replica as committed, so that it applies all entries when it
// starts. The lost replicas may have committed and acknowledged them.
func CommitTail(e *storage.Engine, r *Replica) error {
	s, err := unchanged(e, r)
	if err != nil {
		return err
	}
	b := e.NewBatch()
	defer b.Close()
	s.HardState.Commit = new(s.Last)
	b.SetHardState(r.Desc.ID, s.HardState)
	return b.Commit(true)
}

// Rebuild makes a stopped replica, whose log is applied, the only voter of d. Readers of its history before
// floor are told that it was compacted.
func Rebuild(e *storage.Engine, r *Replica, d *ids.Descriptor, floor ids.Revision) error {
	s, err := unchanged(e, r)
	if err != nil {
		return err
	}
	if s.Applied.Index < s.Last || s.Descriptor.Generation != r.Desc.Generation {
		return errChanged
	}
	s.Applied.GCFloor = max(s.Applied.GCFloor, floor)
	return replace(e, s, d, nil)
}

// rebuildPlacement is Rebuild for the placement group. seen has the highest counters that any node knows.
func rebuildPlacement(e *storage.Engine, r *Replica, d *ids.Descriptor, seen catalog.Counters, now time.Time) error {
	s, err := unchanged(e, r)
	if err != nil {
		return err
	}
	k, records, err := ReadCatalog(e)
	if err != nil {
		return err
	}
	own := k.Counters()
	revision := jump.Past(int64(max(own.Revision, seen.Revision)), now)
	records = append(records, k.Advance(catalog.Counters{
		Epoch: own.Epoch + skip, Revision: ids.Revision(revision), Floor: seen.Floor,
		NextRange: max(own.NextRange, seen.NextRange) + skip, Settings: own.Settings + skip,
	})...)
	listed := *d
	listed.Span = ids.Span{} // the directory lists the placement group without keys
	_, changed := k.Apply(&pontoonpb.PlacementCommand{
		Kind: &pontoonpb.PlacementCommand_UpdateRange{UpdateRange: wire.DescriptorToProto(&listed)},
	})
	return replace(e, s, d, append(records, changed...))
}

// termAfter returns a term above all that the lost replicas can have reached. The placement group of a restored cluster
// starts at the Unix time in microseconds, so a member that was restored later may have raised its term by far more than skip.
func termAfter(survivor uint64, now time.Time) uint64 {
	const clockTerms = 1 << 40 // terms this high come from the clock; elections alone never reach them
	if survivor >= clockTerms {
		survivor = max(survivor, uint64(max(now.UnixMicro(), 0)))
	}
	return survivor + skip
}

// replace gives a replica a new descriptor and an empty log, and writes records of the catalog, atomically.
func replace(e *storage.Engine, s storage.RangeState, d *ids.Descriptor, records []catalog.Record) error {
	tombstone, err := e.Tombstone(d.ID)
	if err != nil {
		return err
	}
	b := e.NewBatch()
	defer b.Close()
	var foreign ids.Span // keys that were split off without this replica's knowledge
	if end := s.Descriptor.Span.End; bytes.Compare(d.Span.End, end) < 0 {
		foreign = ids.Span{Start: d.Span.End, End: end}
	}
	if foreign.Empty() {
		b.DissolveRange(d.ID, tombstone)
	} else {
		b.RemoveRange(d.ID, tombstone, foreign)
	}
	at := storage.EntryID{Term: termAfter(s.HardState.GetTerm(), time.Now()), Index: s.Last + indexSkip}
	s.Descriptor, s.ConfState = d, &raftpb.ConfState{Voters: []uint64{uint64(s.Replica)}}
	s.HardState = &raftpb.HardState{Term: &at.Term, Commit: &at.Index}
	s.Applied.Term, s.Applied.Index, s.Truncated = at.Term, at.Index, at
	b.CreateRange(s)
	b.SetQuarantined(d.ID, 0) // lift any quarantine, because this replica is all that is left of the range
	if err := WriteRecords(b, records); err != nil {
		return err
	}
	return b.Commit(true)
}

// WriteRecords adds records of the catalog to a batch.
func WriteRecords(b *storage.Batch, records []catalog.Record) error {
	if len(records) == 0 {
		return nil
	}
	w := storage.NewWriteSet()
	defer w.Release()
	for _, r := range records {
		if r.Value == nil {
			w.DeleteSystem(r.Key)
		} else {
			w.PutSystem(r.Key, r.Value)
		}
	}
	return b.ApplyWrites(w.Bytes())
}

package recovery

import (
	"cmp"

	"github.com/pontoon-kv/pontoon/cluster/recovery/claimfile"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
	"google.golang.org/protobuf/proto"
)

// Proven returns the revision up to which a replica of user keys has every write, once it has applied its committed
// entries. claims are those of its node. It must precede CommitTail, after which all entries look committed.
func Proven(e *storage.Engine, id ids.RangeID, claims []claimfile.Claim) (ids.Revision, error) {
	s, there, err := e.Range(id)
	if err != nil || !there {
		return 0, cmp.Or(err, errChanged)
	}
	// The locks are read after the applied state, so that none of its transactions is overlooked.
	view := e.View()
	defer view.Close()
	proven, _, err := BelowLocks(view, s.Descriptor.Span, s.Applied.MaxRevision)
	if err != nil {
		return 0, err
	}
	tail, err := ReadCommitted(e, id, 0)
	if err != nil {
		return 0, err
	}
	proven = max(proven, tail.Resolved, 1)
	for _, c := range claims {
		if c.Span.Covers(s.Descriptor.Span) && c.HoldsFor(s.Descriptor, s.Last) {
			proven = max(proven, c.Revision)
		}
	}
	return proven, nil
}

// DecidedMark returns the newest revision of the batches whose outcomes a catalog stores, or 0.
func DecidedMark(k *catalog.Catalog) (mark ids.Revision) {
	for _, d := range k.Decisions() {
		mark = max(mark, LastRevision(d))
	}
	return mark
}

// LastRevision returns the revision of the last transaction in a decided batch.
func LastRevision(d *pontoonpb.Decision) ids.Revision {
	var commit pontoonpb.CommitRequest
	if proto.Unmarshal(d.Commit, &commit) != nil { // then no range can learn its writes
		return ids.Revision(d.Revision)
	}
	return ids.Revision(d.Revision) + ids.Revision(commit.ExtraRevisions)
}

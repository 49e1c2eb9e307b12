package salvage

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/internal/text/keynames"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Rewind says when to drop writes, in order to save the keys as they were at one revision.
type Rewind int

// The values of Options.Rewind.
const (
	// RewindIfNeeded rewinds directories that show that they are from different moments. For others it fails with a
	// *DropError instead, because most ranges may have served for hours after one had lost its quorum.
	RewindIfNeeded Rewind = iota
	// RewindAlways assumes that the directories may be from different moments.
	RewindAlways
	// RewindNever saves the newest writes of each range, even if that leaves transactions partly applied.
	RewindNever
	// RewindToConsistent is RewindIfNeeded without the DropError.
	RewindToConsistent
)

// Rewound describes the state to which the keys are rewound.
type Rewound struct {
	// Revision is the newest one up to which all keys are complete. Newest is that of the newest write in any directory.
	Revision, Newest ids.Revision
	// Dropped counts the later revisions of which the directories have a write.
	Dropped int
	// Range is the one that limits the revision, and Oldest are its keys that no directory proves to be complete beyond
	// it. The placement group limits the revision if it lacks a change to the users.
	Range  ids.RangeID
	Oldest ids.Span
	// Caveats say why the state may differ from that at Revision.
	Caveats []string
	// Recreated are the leases that keys name, but that have no record. It is set when the snapshot is passed on.
	Recreated []int64
}

// Cause says why the writes after the revision are dropped.
func (r *Rewound) Cause() string {
	if r.Range == ids.PlacementRange {
		return "the placement group lacks a later change to users or roles"
	}
	return fmt.Sprintf("range %d (%s) may lack later writes", r.Range, keynames.Between(r.Oldest.Start, r.Oldest.End))
}

// DropError says that only a rewind gives the state of one revision.
type DropError struct{ *Rewound }

func (e *DropError) Error() string {
	return fmt.Sprintf("the newest complete state is that of revision %d, because %s; it lacks %s, up to revision %d. "+
		"Add the directories of other nodes, or pass --rewind to drop these writes, or --rewind=false to keep them "+
		"even if transactions are left partly applied", e.Revision, e.Cause(), humanize.Count(e.Dropped, "write"), e.Newest)
}

// ErrCompacted says that the directories have no state of one revision.
var ErrCompacted = errors.New("a compaction has removed that revision")

// ErrStaleUsers says that no revision is known at which the surviving users and roles were valid.
var ErrStaleUsers = errors.New("the placement group lacks a change to users or roles, and it is unknown which writes preceded it. " +
	"Restore a backup, or run `pontoon salvage` on the directories of all stopped nodes; with --rewind=false it saves " +
	"the newest writes with the older users and roles, even if transactions are left partly applied")

const (
	caveatRan = "nodes may have run on these directories since the restore, and their changes cannot be told from earlier ones; " +
		"if they served clients, salvage fresh copies of the volume snapshots"
	caveatInferred = "some idle ranges have no recorded proof, as in directories of 0.4.0; " +
		"a write that was in flight at that revision may be missing, as after a power failure"
)

// interval is a span in which no piece begins or ends, with the pieces that cover it.
type interval struct {
	span   ids.Span
	pieces []*piece
}

// intervals divides the user keys at the bounds of all pieces. Unsure pieces count only where there are no others.
func intervals(pieces []piece) []interval {
	bounds := [][]byte{ids.UserSpace.Start, ids.UserSpace.End}
	for _, p := range pieces {
		bounds = append(bounds, p.span.Start, p.span.End)
	}
	slices.SortFunc(bounds, bytes.Compare)
	bounds = slices.CompactFunc(bounds, bytes.Equal)
	out := make([]interval, len(bounds)-1)
	for k := range pieces {
		p := &pieces[k]
		for i, _ := slices.BinarySearchFunc(bounds, p.span.Start, bytes.Compare); !bytes.Equal(bounds[i], p.span.End); i++ {
			out[i].pieces = append(out[i].pieces, p)
		}
	}
	for i := range out {
		in := &out[i]
		in.span = ids.Span{Start: bounds[i], End: bounds[i+1]}
		if slices.ContainsFunc(in.pieces, func(p *piece) bool { return !p.unsure }) {
			in.pieces = slices.DeleteFunc(in.pieces, func(p *piece) bool { return p.unsure })
		}
	}
	return out
}

// complete returns the revision up to which the best piece is complete, or 0 if there is no piece.
func (in *interval) complete() (rev ids.Revision) {
	for _, p := range in.pieces {
		rev = max(rev, p.complete)
	}
	return rev
}

// best returns the piece from which to read the keys at a revision, which must not exceed in.complete().
func (in *interval) best(at ids.Revision) *piece {
	rank := func(worse bool) int {
		if worse {
			return 1
		}
		return 0
	}
	return slices.MinFunc(in.pieces, func(a, b *piece) int {
		return cmp.Or(rank(a.complete < at)-rank(b.complete < at), cmp.Compare(max(a.floor, at), max(b.floor, at)),
			len(a.from.damage)-len(b.from.damage), rank(a.inferred)-rank(b.inferred), cmp.Compare(b.complete, a.complete))
	})
}

// choose returns the state to save, or nil if that is the newest writes of each range, with their history. It completes s.
func (v *survivors) choose(ctx context.Context, s *Survey, mode Rewind) (_ *pastState, err error) {
	if mode == RewindNever {
		s.InDoubt, err = v.inDoubt(s)
		return nil, err
	}
	stopped := mode != RewindAlways && s.Mixed == ""
	if stopped {
		if consistent, err := v.newestIsConsistent(ctx, s); consistent || err != nil {
			return nil, err
		}
	}
	// A refusal reports what RewindAlways would do. The ranges in a single directory are always from one moment.
	oneMoment := s.Mixed == "" && (mode == RewindToConsistent || len(v.copies) == 1)
	past, err := v.rewind(ctx, s, oneMoment)
	switch {
	case errors.Is(err, ErrCompacted), errors.Is(err, ErrStaleUsers):
		s.refusal = err
		return nil, nil
	case err != nil:
		return nil, err
	case stopped && mode == RewindIfNeeded:
		s.refusal = &DropError{past.rewound}
		return nil, nil
	}
	s.Rewound, s.Lost = past.rewound, past.lost
	return past, nil
}

// rewind chooses the revision, and the directory from which each key is read. oneMoment says that no directory is a copy
// that was taken while the others still changed.
//
// No transaction has to be decided: every proof lies below the locks of its replica, so a transaction up to the revision is
// applied in all pieces, whether or not its outcome is still stored. The same holds for the revocation of a lease.
func (v *survivors) rewind(ctx context.Context, s *Survey, oneMoment bool) (*pastState, error) {
	r := &Rewound{Newest: max(v.newest(), v.newestSaved())}
	for _, h := range v.histories { // a directory from a later moment need not provide a survivor
		r.Newest = max(r.Newest, h.newest)
	}
	if !oneMoment {
		r.warnIf(v.dropUndatedClaims(), caveatRan)
	}
	pieces, err := v.pieces(ctx, s.Mixed == "")
	if err != nil {
		return nil, err
	}
	if oneMoment {
		if pieces, err = v.appendQuorumPieces(pieces, r.Newest); err != nil {
			return nil, err
		}
	}
	r.Revision, r.Oldest = proven(intervals(pieces))
	if limiting := v.survivorOf(r.Oldest.Start); limiting != nil {
		r.Range = limiting.Desc.ID
	}
	if s.Mixed == "" { // otherwise two branches may have used a revision
		advanced, err := v.advance(r.Revision)
		if err != nil {
			return nil, err
		}
		if advanced > r.Revision {
			r.Revision, pieces = advanced, v.appendSurvivorPieces(pieces, advanced)
		}
	}
	past := &pastState{v: v, rewound: r, attached: map[int64]bool{}}
	if err := v.limit(r, v.usersCopy().Tenants()); err != nil {
		return nil, err
	}
	r.warnOfLaterTenants(v.usersCopy().Tenants())
	if r.Dropped, err = v.countWritesAfter(r.Revision); err != nil {
		return nil, err
	}
	return past, past.chooseParts(intervals(pieces))
}

// proven returns the revision up to which all keys that have a piece are complete, and the keys that limit it.
func proven(all []interval) (rev ids.Revision, oldest ids.Span) {
	rev = math.MaxInt64
	for _, in := range all {
		if complete := in.complete(); complete > 0 && complete < rev {
			rev, oldest = complete, in.span
		}
	}
	return rev, oldest
}

// limit lowers the revision of a rewind for reasons other than missing keys.
func (v *survivors) limit(r *Rewound, tenants []*pontoonpb.AuthTenant) error {
	lastChange := r.Newest
	for _, t := range tenants { // the creation of a tenant takes a revision, but writes no key
		lastChange = max(lastChange, ids.Revision(t.Created))
	}
	r.Revision = min(r.Revision, lastChange)
	if limit := v.usersLimit(); max(limit, 1) < r.Revision {
		if limit == 0 {
			return ErrStaleUsers
		}
		r.Revision, r.Range, r.Oldest = limit, ids.PlacementRange, ids.Span{}
	}
	for _, c := range v.copies {
		if c.reused > 0 {
			r.Revision = min(r.Revision, c.reused-1)
			r.warnIf(true, caveatRan)
		}
	}
	return nil
}

// chooseParts finds the piece from which each interval is read. It fails with ErrCompacted if none has the revision.
func (p *pastState) chooseParts(all []interval) error {
	r := p.rewound
	for _, in := range all {
		if len(in.pieces) == 0 {
			p.lost = appendSpan(p.lost, in.span)
			continue
		}
		best := in.best(r.Revision)
		if best.floor > r.Revision {
			return fmt.Errorf("the newest complete state is that of revision %d, because %s, but %w from %s. "+
				"Restore a backup, or run `pontoon salvage` on the directories of all stopped nodes; with --rewind=false it saves "+
				"the newest writes of each range, even if transactions are left partly applied",
				r.Revision, r.Cause(), ErrCompacted, keynames.Between(in.span.Start, in.span.End))
		}
		r.warnIf(best.unsure, caveatRan)
		r.warnIf(best.inferred, caveatInferred)
		p.parts = append(p.parts, part{best.from, in.span, min(r.Revision, best.last)})
	}
	return nil
}

func (r *Rewound) warnIf(applies bool, caveat string) {
	if applies && !slices.Contains(r.Caveats, caveat) {
		r.Caveats = append(r.Caveats, caveat)
	}
}

// appendSpan appends a span, or extends the last one if the two are adjacent.
func appendSpan(list []ids.Span, s ids.Span) []ids.Span {
	if n := len(list); n > 0 && bytes.Equal(list[n-1].End, s.Start) {
		list[n-1].End = s.End
		return list
	}
	return append(list, s)
}

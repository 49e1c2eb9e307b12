package salvage

import (
	"bytes"
	"cmp"
	"context"
	"math"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Rewind says when to save the keys as they were at one revision, instead of the newest writes of each range.
type Rewind int

// The values of Options.Rewind.
const (
	RewindIfNeeded Rewind = iota // if the directories show that they are from different moments
	RewindAlways
	RewindNever
)

// Rewound describes the state to which the keys are rewound.
type Rewound struct {
	// Revision is the newest one up to which all keys are complete. Newest is that of the newest write in any directory.
	Revision, Newest ids.Revision
	// Oldest are keys that no directory proves to be complete beyond Revision.
	Oldest ids.Span
	// Compacted are the keys whose history at Revision is gone. They are saved in the oldest state that is left.
	Compacted []ids.Span
	// Caveats say why the state may differ from that at Revision for other reasons.
	Caveats []string
	// Recreated are the leases that keys name, but that have no record. It is set when the snapshot is passed on.
	Recreated []int64
}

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

// rewind chooses the revision, and the directory from which each key is read. It sets s.Rewound and s.Lost.
//
// No transaction has to be decided: every proof lies below the locks of its replica, so a transaction up to the revision is
// applied in all pieces, whether or not its outcome is still stored. The same holds for the revocation of a lease.
func (v *survivors) rewind(ctx context.Context, s *Survey) (*pastState, error) {
	undated := v.dropUndatedClaims()
	pieces, err := v.pieces(ctx)
	if err != nil {
		return nil, err
	}
	r, all := &Rewound{Revision: math.MaxInt64, Newest: v.newest()}, intervals(pieces)
	for _, h := range v.histories { // a directory from a later moment need not provide a survivor
		r.Newest = max(r.Newest, h.newest)
	}
	s.Rewound, s.Lost = r, nil
	r.warnIf(undated, caveatRan)
	for _, in := range all {
		if rev := in.complete(); rev > 0 && rev < r.Revision {
			r.Revision, r.Oldest = rev, in.span
		}
	}
	past := &pastState{v: v, rewound: r, attached: map[int64]bool{}}
	lastChange := r.Newest
	for _, t := range past.users().Tenants() { // the creation of a tenant takes a revision, but writes no key
		lastChange = max(lastChange, ids.Revision(t.Created))
	}
	r.Revision = min(r.Revision, lastChange)
	for _, c := range v.copies {
		if c.reused > 0 {
			r.Revision = min(r.Revision, c.reused-1)
			r.warnIf(true, caveatRan)
		}
	}
	r.warnOfLaterTenants(past.users().Tenants())
	for _, in := range all {
		if len(in.pieces) == 0 {
			s.Lost = appendSpan(s.Lost, in.span)
			continue
		}
		p := in.best(r.Revision)
		at := min(r.Revision, p.last)
		if p.floor > r.Revision {
			at, r.Compacted = p.floor, appendSpan(r.Compacted, in.span)
		}
		r.warnIf(p.unsure, caveatRan)
		r.warnIf(p.inferred, caveatInferred)
		past.parts = append(past.parts, part{p.from, in.span, at})
	}
	return past, nil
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

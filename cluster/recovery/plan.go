package recovery

import (
	"bytes"
	"cmp"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Range is a range with its surviving replicas.
type Range struct {
	ID ids.RangeID
	// Span is the range's keys. It is narrower than the survivor's if that missed a split.
	Span     ids.Span
	Replicas []*Replica
	// Survivor has the most up-to-date log, and so every entry that any of the others knows to be committed. Newest has
	// the newest descriptor. Once the survivor has applied its whole log, their descriptors are the same. The exception
	// is a quarantined replica, which is the survivor only if no other member has its keys.
	Survivor, Newest *Replica
	// Discarded is a quarantined replica whose log is longer than the survivor's, or nil.
	Discarded *Replica

	listed ids.Generation // see outrank
}

// Quorum reports whether the voters on the given nodes are a majority. A joint configuration needs one of
// both halves.
func (r *Range) Quorum(up func(ids.NodeID) bool) bool {
	n := r.Newest
	majority := func(voters []uint64) bool {
		left := 0
		for _, v := range voters {
			if node, ok := n.Desc.NodeOf(ids.ReplicaID(v)); ok && up(node) {
				left++
			}
		}
		return len(voters) == 0 || left > len(voters)/2
	}
	return majority(n.Voters) && majority(n.Outgoing)
}

// Has reports whether the replica that the newest descriptor lists for a node exists there.
func (r *Range) Has(node ids.NodeID) bool {
	want, _ := r.Newest.Desc.On(node)
	return slices.ContainsFunc(r.Replicas, func(o *Replica) bool { return o.Node == node && o.ID == want.Replica })
}

// VotersLeft counts the voters of a descriptor whose replicas survive. Replicas that were replaced do not
// count, and neither do those on nodes for which trusted is false.
func (r *Range) VotersLeft(d *ids.Descriptor, trusted func(ids.NodeID) bool) (left int) {
	for _, have := range r.Replicas {
		want, ok := d.On(have.Node)
		if ok && want.Replica == have.ID && !want.Learner && !want.Leaving && trusted(have.Node) {
			left++
		}
	}
	return left
}

func anyNode(ids.NodeID) bool { return true }

// intact reports whether the range is not frozen and a majority of its voters still have their replicas. A surviving
// node may have lost its replica.
func (r *Range) intact() bool {
	d := r.Newest.Desc
	return d.Frozen == nil && r.VotersLeft(d, anyNode) > d.Voters()/2
}

// Plan is the surviving replicas of a cluster, arranged into ranges that do not overlap.
type Plan struct {
	Placement *Range   // nil if no replica survives
	Ranges    []*Range // system and user ranges, in key order
	Gaps      []ids.Span
}

// NewPlan arranges replicas. They may be of any age: some have missed splits and merges, and some were removed
// from their ranges.
func NewPlan(replicas []*Replica) *Plan {
	byID := map[ids.RangeID]*Range{}
	var all []*Range
	for _, r := range replicas {
		g := byID[r.Desc.ID]
		if g == nil {
			g = &Range{ID: r.Desc.ID, Survivor: r, Newest: r}
			if byID[g.ID] = g; g.ID != ids.PlacementRange {
				all = append(all, g)
			}
		}
		g.Replicas = append(g.Replicas, r)
		if compareLogs(r, g.Survivor) > 0 {
			g.Survivor = r
		}
		if r.Desc.Generation > g.Newest.Desc.Generation {
			g.Newest = r
		}
		g.Span = g.Newest.Desc.Span
	}
	slices.SortFunc(all, func(a, b *Range) int {
		return cmp.Or(bytes.Compare(a.Span.Start, b.Span.Start),
			cmp.Compare(b.Newest.Desc.Generation, a.Newest.Desc.Generation), cmp.Compare(a.ID, b.ID))
	})
	p := &Plan{Placement: byID[ids.PlacementRange], Ranges: disjoint(all)}
	for _, g := range p.Ranges {
		g.avoidQuarantined()
	}
	p.Gaps = append(gaps(p.Ranges, ids.SystemSpan), gaps(p.Ranges, ids.UserSpace)...)
	return p
}

// avoidQuarantined replaces a quarantined survivor by the best sound replica that has all keys of the range. A
// replica that was removed from the range does not qualify, because it may be of any age.
func (r *Range) avoidQuarantined() {
	longest := r.Survivor
	for _, o := range r.Replicas {
		_, member := r.Newest.Desc.NodeOf(o.ID)
		sound := member && !o.Quarantined && o.Desc.Span.Covers(r.Span)
		if sound && (r.Survivor.Quarantined || compareLogs(o, r.Survivor) > 0) {
			r.Survivor = o
		}
	}
	if r.Survivor.Last != longest.Last {
		r.Discarded = longest
	}
}

// disjoint resolves the overlaps of ranges that are sorted by their first key. If a range contains the first
// key of another one, it has either absorbed that one or missed the split that created it.
func disjoint(sorted []*Range) (out []*Range) {
	for _, r := range sorted {
		if len(out) == 0 || !out[len(out)-1].Span.Contains(r.Span.Start) {
			out = append(out, r)
			continue
		}
		left := out[len(out)-1]
		sameStart := bytes.Equal(left.Span.Start, r.Span.Start)
		absorbed := sameStart || left.Newest.Desc.Outlives(r.Newest.Desc)
		if left.intact() != r.intact() {
			// A recovery may have applied a split that never committed. Generations that come from it must not displace
			// a range that has its quorum.
			absorbed = left.intact()
		}
		switch {
		case absorbed:
		case sameStart:
			out[len(out)-1] = r
		default:
			left.Span.End = r.Span.Start
			out = append(out, r)
		}
	}
	return out
}

// gaps returns the parts of a key space that no range covers.
func gaps(ranges []*Range, space ids.Span) (out []ids.Span) {
	at := space.Start
	for _, r := range ranges {
		if !space.Covers(r.Span) {
			continue
		}
		if bytes.Compare(at, r.Span.Start) < 0 {
			out = append(out, ids.Span{Start: at, End: r.Span.Start})
		}
		at = r.Span.End
	}
	if bytes.Compare(at, space.End) < 0 {
		out = append(out, ids.Span{Start: at, End: space.End})
	}
	return out
}

// outrank makes the rebuilt range newer than the directory's descriptors of its keys. A survivor that missed a merge
// into a range that was recovered before lags by more than skip, and would be deleted as absorbed after its rebuild.
func (r *Range) outrank(listed []*ids.Descriptor) {
	for _, d := range listed {
		if d.ID != ids.PlacementRange && d.Span.Overlaps(r.Span) {
			r.listed = max(r.listed, d.Generation)
		}
	}
}

// Rebuilt returns the descriptor with which the survivor becomes the only replica of a range in the plan.
func (p *Plan) Rebuilt(r *Range) *ids.Descriptor {
	d := *r.Survivor.Desc
	d.Generation = max(r.Newest.Desc.Generation, r.listed) + skip
	d.NextReplica = max(r.Newest.Desc.NewReplica(), r.Survivor.ID+1) + replicaSkip
	d.Replicas = []ids.ReplicaDesc{{Node: r.Survivor.Node, Replica: r.Survivor.ID}}
	if r == p.Placement {
		return &d
	}
	i, found := slices.BinarySearchFunc(p.Ranges, r.Span.End, func(o *Range, key []byte) int {
		return bytes.Compare(o.Span.Start, key)
	})
	if found && !bytes.Equal(d.Span.End, r.Span.End) {
		d.EndSince = p.Ranges[i].Newest.Desc.StartSince // so that the two can merge later
	}
	d.Span = r.Span
	return &d
}

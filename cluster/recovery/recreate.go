package recovery

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/internal/text/keynames"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
)

// SoleVoter returns the initial state of an empty range with one replica.
func SoleVoter(id ids.RangeID, span ids.Span, on ids.NodeID) storage.RangeState {
	d := &ids.Descriptor{ID: id, Span: span, Generation: 1, Replicas: []ids.ReplicaDesc{{Node: on, Replica: 1}}}
	return rangegroup.InitialState(d, 1, &raftpb.ConfState{Voters: []uint64{1}})
}

// checkGaps rejects a survey in which some keys have no replica, unless the operator has given them up.
func (r *run) checkGaps(gaps []ids.Span) error {
	var names []string
	for _, gap := range gaps {
		if !slices.ContainsFunc(r.abandoned, func(s ids.Span) bool { return s.Covers(gap) }) {
			names = append(names, keynames.Between(gap.Start, gap.End))
		}
	}
	if len(names) == 0 {
		return nil
	}
	return refuse("no replica is reachable for %s: start a node that has one, or pass --recreate-empty to give up "+
		"these keys permanently (add --dry-run first: it lists them, and warns if the unreachable nodes may still be serving)", firstOf(names, "spans"))
}

// firstOf lists the first few names, and counts the others.
func firstOf(names []string, plural string) string {
	const shown = 5
	if len(names) > shown {
		names = append(names[:shown:shown], fmt.Sprintf("%d more %s", len(names)-shown, plural))
	}
	return strings.Join(names, ", ")
}

// describeGap is the line of the report for keys without a replica. id is 0 until the range exists.
func describeGap(id ids.RangeID, gap ids.Span) *pontoonpb.RecoveredRange {
	return &pontoonpb.RecoveredRange{Range: wire.DescriptorToProto(&ids.Descriptor{ID: id, Span: gap}), Empty: true}
}

// recreate covers each gap with an empty range. It runs after the rebuild, so the neighbors' bounds are final.
func (r *run) recreate(ctx context.Context) error {
	if err := r.refresh(ctx); err != nil {
		return err
	}
	r.correctEmpty()
	if len(r.Gaps) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	client := r.s.cfg.Client
	listed, err := client.CurrentDirectory(ctx)
	if err != nil {
		return err
	}
	parts, err := r.placeGaps(ctx)
	if err != nil {
		return err
	}
	first, err := client.AllocateRanges(ctx, len(parts))
	if err != nil {
		return err
	}
	for i, part := range parts {
		d := r.filling(SoleVoter(first+ids.RangeID(i), part.span, part.home).Descriptor, listed)
		req := &request{Step: stepCreate, Ballot: r.ballot, Targets: []target{{Rebuilt: d}}, Seen: r.seen}
		req.Seen.Floor = ids.Revision(r.report.Compacted)
		// Report the range first, because a call that fails may have created the range. The retry would then find no
		// gap, and the leases would not be reconciled.
		earlier := func(o *pontoonpb.RecoveredRange) bool { return o.Empty && bytes.Equal(o.Range.Start, part.span.Start) }
		r.report.Ranges = append(slices.DeleteFunc(r.report.Ranges, earlier), describeGap(d.ID, part.span))
		if _, err := r.s.call(ctx, part.home, req); err != nil {
			return r.stepError(stepCreate, map[ids.NodeID]error{part.home: err})
		}
		if err := client.UpdateRange(ctx, d); err != nil {
			return err
		}
	}
	return nil
}

// emptyRange is a part of a gap, with the node that gets its first replica.
type emptyRange struct {
	span ids.Span
	home ids.NodeID
}

// placeGaps divides the gaps where strict placement rules require it, and picks nodes that those rules allow.
func (r *run) placeGaps(ctx context.Context) (parts []emptyRange, _ error) {
	settings, err := r.s.cfg.Client.CurrentSettings(ctx)
	if err != nil {
		return nil, err
	}
	nodes, err := r.s.cfg.Client.CurrentNodes(ctx)
	if err != nil {
		return nil, err
	}
	nodes = slices.DeleteFunc(nodes, func(n placement.NodeInfo) bool { return !r.up(n.ID) })
	rules := rule.FromSettings(settings)
	for _, gap := range r.Gaps {
		if rules.Binding(&ids.Descriptor{Span: gap}) == nil {
			parts = append(parts, emptyRange{gap, r.Placement.Survivor.Node})
			continue
		}
		bounds, ofPart := rules.Within(gap)
		bounds = slices.Concat([][]byte{gap.Start}, bounds, [][]byte{gap.End})
		for i, effective := range ofPart {
			span := ids.Span{Start: bounds[i], End: bounds[i+1]}
			eligible := slices.IndexFunc(nodes, func(n placement.NodeInfo) bool { return !effective.Excludes(n.Labels) })
			if eligible < 0 {
				return nil, refuse("failed to recreate %s: the placement rule for %v excludes all surviving nodes. Add or label a node "+
					"that it allows, or give the rule a fallback. Then run the command again to finish the recovery",
					keynames.Between(span.Start, span.End), effective)
			}
			parts = append(parts, emptyRange{span, nodes[eligible].ID})
		}
	}
	return parts, nil
}

// correctEmpty gives the reported empty ranges the IDs that the survey found. The report has the ID of the last
// attempt, but a delayed request of an earlier one may have created the range.
func (r *run) correctEmpty() {
	for _, o := range r.report.Ranges {
		if !o.Empty {
			continue
		}
		same := func(g *Range) bool { return bytes.Equal(g.Span.Start, o.Range.Start) }
		if i := slices.IndexFunc(r.Ranges, same); i >= 0 {
			o.Range.Id = uint64(r.Ranges[i].ID)
		}
	}
}

// filling completes the descriptor of a new range in a gap. Its generation displaces the lost ranges in the
// directory and in every cache, and its bounds match those of its neighbors so that they can merge.
func (p *Plan) filling(d *ids.Descriptor, listed []*ids.Descriptor) *ids.Descriptor {
	for _, o := range listed {
		d.Generation = max(d.Generation, o.Generation)
	}
	for _, g := range p.Ranges {
		o := g.Newest.Desc
		d.Generation = max(d.Generation, o.Generation)
		if bytes.Equal(g.Span.End, d.Span.Start) {
			d.StartSince = o.EndSince
		}
		if bytes.Equal(g.Span.Start, d.Span.End) {
			d.EndSince = o.StartSince
		}
	}
	d.Generation += skip
	return d
}

// create starts an empty range on this node. Readers of its history before floor are told that it was compacted.
func (s *Service) create(d *ids.Descriptor, floor ids.Revision) error {
	// A retry may arrive while the response to the first attempt is still in flight.
	for _, have := range s.cfg.Ranges.Statuses() {
		if have.Descriptor.Span.Overlaps(d.Span) {
			return errChanged
		}
	}
	state := SoleVoter(d.ID, d.Span, s.cfg.Self)
	state.Descriptor, state.Applied.GCFloor = d, floor
	b := s.cfg.Data.NewBatch()
	defer b.Close()
	b.CreateRange(state)
	if err := b.Commit(true); err != nil {
		return err
	}
	s.cfg.Logger.Warn("recreated a range without a surviving replica as an empty range", zap.Stringer("range", d))
	return s.cfg.Ranges.Add(state, true)
}

package recovery

import (
	"context"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
)

// A survivor that fell behind before a tenant started may have missed the deletion of an earlier tenant at that prefix.
// The new tenant would then inherit those keys. So the rebuild deletes the keys that predate the tenant, before the range
// serves again. That loses nothing if the tenant started with an empty prefix. Otherwise its own keys cannot be told from
// a predecessor's, and the operator has to agree.

// purge names the keys in a span whose newest versions are older than a revision.
type purge struct {
	Span   ids.Span
	Before ids.Revision
}

// EmptyAt returns the last revision at which a tenant's prefix is known to have had no keys, or 0.
func EmptyAt(t *pontoonpb.AuthTenant) ids.Revision {
	switch {
	case t.GetStartsEmpty():
		return ids.Revision(t.Start)
	case t.GetName() != "" && !t.RevivedWithKeys: // tenant create requires an empty prefix
		return ids.Revision(t.Created)
	}
	return 0
}

// planPurges returns what the rebuilds of ranges have to delete. described has the report of each range, in the same order.
func (r *run) planPurges(ctx context.Context, ranges []*Range, described []*pontoonpb.RecoveredRange) (map[ids.RangeID][]purge, error) {
	mayLag := func(g *Range) bool {
		if g == r.Placement || !isUser(g) {
			return false
		}
		return g.Survivor.Quarantined || !r.hasEverything(g)
	}
	if !slices.ContainsFunc(ranges, mayLag) {
		return nil, nil
	}
	tenants, err := r.tenants(ctx)
	if err != nil {
		return nil, err
	}
	purges := map[ids.RangeID][]purge{}
	var unsure []string
	for i, g := range ranges {
		if !mayLag(g) {
			continue
		}
		proof := ids.Revision(described[i].CompleteThrough)
		unreliable := g.Survivor.Quarantined || r.mayBeForked(g) // it may lack deletions below its proof
		for _, t := range tenants {
			keys := ids.UserSpan(t.Prefix, tenancy.End(t.Prefix))
			if !keys.Overlaps(g.Span) {
				continue
			}
			keys = keys.Intersect(g.Span)
			empty := EmptyAt(t)
			start := ids.Revision(t.Start)
			switch {
			case empty > proof, empty > 0 && unreliable:
				purges[g.ID] = append(purges[g.ID], purge{keys, empty})
			case empty == 0 && start > proof:
				purges[g.ID] = append(purges[g.ID], purge{keys, start})
				unsure = append(unsure, tenancy.Label(t))
			}
		}
	}
	if len(unsure) > 0 && !r.dropInherited {
		return nil, r.refuseInherited(unsure)
	}
	return purges, nil
}

// tenants reads them from the most up-to-date placement replica, which needs no quorum.
func (r *run) tenants(ctx context.Context) ([]*pontoonpb.AuthTenant, error) {
	resps, err := r.onSurvivors(ctx, stepInspect, []*Range{r.Placement})
	if err != nil {
		return nil, err
	}
	return resps[r.Placement.Survivor.Node].Tenants, nil
}

func (r *run) refuseInherited(tenants []string) error {
	slices.Sort(tenants)
	return refuse("the recovery could give a deleted tenant's keys to %s, which started with existing keys after a surviving "+
		"replica fell behind. %s --drop-inherited-keys to delete the keys in the rebuilt ranges that predate that start; "+
		"copy the surviving nodes' data directories first if you may need them", firstOf(slices.Compact(tenants), "tenants"), r.wayForward())
}

// purgeKeys deletes keys from a stopped replica, and counts them. No write has the revision of the tombstones.
func purgeKeys(e *storage.Engine, r *Replica, purges []purge, at ids.Revision) (deleted int64, _ error) {
	if len(purges) == 0 {
		return 0, nil
	}
	s, err := unchanged(e, r)
	if err != nil {
		return 0, err
	}
	spans, err := purgedSpans(e, purges, at)
	if err != nil || len(spans) == 0 {
		return 0, err
	}
	b := e.NewBatch()
	defer b.Close()
	for _, span := range spans {
		done, err := e.DeleteSpan(storage.SpanDelete{Span: span, At: at, Op: uint32(deleted)}, b)
		if err != nil {
			return 0, err
		}
		deleted += done.Keys
	}
	s.Applied.MaxRevision = max(s.Applied.MaxRevision, at)
	b.SetApplied(r.Desc.ID, s.Applied)
	return deleted, b.Commit(true)
}

// purgedSpans returns spans whose live keys at a revision are exactly those that purges name.
func purgedSpans(e *storage.Engine, purges []purge, at ids.Revision) (spans []ids.Span, _ error) {
	view := e.View()
	defer view.Close()
	for _, p := range purges {
		extends := false // the previous key is purged too
		err := view.Scan(p.Span, at, storage.ScanOptions{RevisionsOnly: true}, func(key []byte, v *storage.Version) bool {
			purged := v.Mod < p.Before
			switch {
			case purged && extends:
				spans[len(spans)-1].End = ids.Next(key)
			case purged:
				spans = append(spans, ids.Span{Start: slices.Clone(key), End: ids.Next(key)})
			}
			extends = purged
			return true
		})
		if err != nil {
			return nil, err
		}
	}
	return spans, nil
}

package salvage

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/cluster/recovery"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/revision/jump"
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/storage"
)

// findSurvivors decides which replicas and users to save. It fails if the history has forked, unless one side has everything.
func findSurvivors(ctx context.Context, copies []*copied) (*survivors, error) {
	for _, c := range copies {
		c.compareMarks(copies)
		if err := c.inspect(); err != nil {
			return nil, c.unusable(err)
		}
	}
	histories, err := revealHistories(ctx, copies)
	if err != nil {
		return nil, err
	}
	for _, r := range findRestores(histories) {
		if err := r.refuteClaims(); err != nil {
			return nil, err
		}
	}
	for _, c := range copies {
		c.compareMarks(copies) // again, with the refuted claims
	}
	f, err := findFork(histories)
	if err != nil {
		return nil, err
	}
	var v *survivors
	if f == nil {
		v, err = pickSurvivors(ctx, histories)
	} else {
		v, err = f.keepCompleteSide(ctx)
	}
	if err != nil {
		return nil, err
	}
	mixed := f != nil || v.differentMoments() != ""
	v.strayLeases, err = findStrayLeases(ctx, histories, mixed)
	return v, err
}

// pickSurvivors picks the survivor of each range and applies its log tail. A tail may split or merge ranges,
// so this repeats until no survivor has one.
func pickSurvivors(ctx context.Context, histories []*history) (_ *survivors, err error) {
	var copies []*copied
	for _, h := range histories {
		copies = append(copies, h.copied)
	}
	v := &survivors{copies: copies, histories: histories, catalog: catalog.NewLoader().Catalog()}
	for again := true; again; {
		var all []*recovery.Replica
		for _, c := range copies {
			replicas, err := recovery.Scan(c.origin.Node, c.data, c.meta)
			if err != nil {
				return nil, c.unusable(err)
			}
			all = append(all, replicas...)
		}
		v.plan, again = recovery.NewPlan(all), false
		tails := map[*copied][]*recovery.Replica{}
		for _, r := range v.plan.Ranges {
			if s := r.Survivor; s.HasTail() {
				c := v.on(s.Node)
				tails[c], again = append(tails[c], s), true
			}
		}
		for c, replicas := range tails {
			if err := c.replay(ctx, replicas); err != nil {
				return nil, c.unusable(err)
			}
		}
	}
	if p := v.plan.Placement; p != nil {
		c := v.on(p.Survivor.Node)
		if v.catalog, _, err = recovery.ReadCatalog(c.meta); err != nil {
			return nil, c.unusable(err)
		}
	}
	v.users = newestUsers(v.catalog.Auth(), histories)
	return v, nil
}

// replay applies the log tails of replicas.
func (c *copied) replay(ctx context.Context, tails []*recovery.Replica) error {
	targets := map[ids.RangeID]uint64{}
	for _, r := range tails {
		if err := recovery.CommitTail(c.data, r); err != nil {
			return err
		}
		targets[r.Desc.ID] = r.Last.Index
	}
	return c.apply(ctx, targets)
}

// replayWithin applies the log tails of all replicas in a key space, and returns these replicas.
func (c *copied) replayWithin(ctx context.Context, space ids.Span) ([]*recovery.Replica, error) {
	for {
		all, err := recovery.Scan(c.origin.Node, c.data)
		all = slices.DeleteFunc(all, func(r *recovery.Replica) bool { return !space.Covers(r.Desc.Span) })
		tails := slices.DeleteFunc(slices.Clone(all), func(r *recovery.Replica) bool { return !r.HasTail() })
		if err != nil || len(tails) == 0 {
			return all, err
		}
		if err := c.replay(ctx, tails); err != nil {
			return nil, err
		}
	}
}

// apply runs the replicas without peers, elections or a sequencer, until they have applied the given committed indexes.
func (c *copied) apply(ctx context.Context, targets map[ids.RangeID]uint64) (err error) {
	states, err := c.data.Ranges()
	if err != nil {
		return err
	}
	self, net := c.origin.Node, simnet.New(simnet.Options{})
	defer net.Close()
	alone := net.Join(self, 1)
	seq, err := placement.NewClient(placement.ClientConfig{Node: self, Nodes: []ids.NodeID{self}, Transport: alone})
	if err != nil {
		return err
	}
	groups, err := multiraft.New(multiraft.Config{
		Node: self, Engine: c.data, Transport: alone, ElectionTimeout: 24 * time.Hour, Logger: c.cfg.Logger,
	})
	if err != nil {
		return err
	}
	ranges, err := rangegroup.New(rangegroup.Config{Node: self, Logger: c.cfg.Logger},
		rangegroup.Deps{Engine: c.data, Groups: groups, Sequencer: seq, Clock: clock.Machine{}})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, groups.Close(), ranges.Close(), seq.Close(), alone.Close()) }()
	for _, s := range states { // all of them, because a merge needs its neighbor
		if err := ranges.Add(s, false); err != nil {
			return err
		}
	}
	if err := groups.Start(); err != nil {
		return err
	}
	for _, id := range slices.Sorted(maps.Keys(targets)) {
		if err := recovery.AwaitApplied(ctx, ranges, id, targets[id]); err != nil {
			return err
		}
	}
	return nil
}

// rebuild turns the copies into a cluster in which each range has one replica. The first copy gets a new
// placement group, and an empty range for each gap. The new catalog has no settings, so that the copies run no
// scheduled backups. It keeps the decisions, from which the copies resolve their locks. With skipAhead, the cluster
// jumps past the revisions that clients may have seen, and compacts.
func (v *survivors) rebuild(skipAhead bool) error {
	home, counters := v.copies[0], v.catalog.Counters()
	boot := placement.Bootstrap{Auth: v.users}
	keep := map[ids.RangeID]ids.NodeID{}
	for _, r := range v.plan.Ranges {
		d, s := v.plan.Rebuilt(r), r.Survivor
		d.Frozen = nil // the survivor of the left neighbor did not absorb it
		if err := recovery.Rebuild(v.on(s.Node).data, s, d, 0); err != nil {
			return fmt.Errorf("failed to rebuild range %d: %w", r.ID, err)
		}
		keep[r.ID], boot.Ranges = s.Node, append(boot.Ranges, d)
		counters.Floor = max(counters.Floor, s.GCFloor)
		counters.Revision = max(counters.Revision, s.MaxRevision, s.GCFloor)
	}
	if skipAhead {
		counters.Revision = ids.Revision(jump.Past(int64(counters.Revision), time.Now()))
		counters.Floor = counters.Revision
	}
	if counters.Floor == 0 {
		counters.Floor = catalog.NoFloor
	}
	for _, c := range v.copies {
		last, err := c.keepOnly(keep)
		if err = errors.Join(err, node.Readmit(c.data, home.origin.Node)); err != nil {
			return c.unusable(err)
		}
		counters.NextRange = max(counters.NextRange, last+1)
		boot.Nodes = append(boot.Nodes, placement.NodeInfo{ID: c.origin.Node, Name: c.origin.Name})
	}
	b := home.data.NewBatch()
	defer b.Close()
	for _, gap := range v.plan.Gaps {
		s := recovery.SoleVoter(counters.NextRange, gap, home.origin.Node)
		b.CreateRange(s)
		boot.Ranges, counters.NextRange = append(boot.Ranges, s.Descriptor), counters.NextRange+1
	}
	if err := b.Commit(true); err != nil {
		return err
	}
	return home.createPlacement(boot, counters, v.catalog.Decisions())
}

// keepOnly deletes the placement replica of a copy, and the replicas that are not survivors. It returns the
// highest range id in the copy.
func (c *copied) keepOnly(keep map[ids.RangeID]ids.NodeID) (last ids.RangeID, err error) {
	for _, e := range []*storage.Engine{c.data, c.meta} {
		states, err := e.Ranges()
		if err != nil {
			return 0, err
		}
		b := e.NewBatch()
		for _, s := range states {
			d := s.Descriptor
			if last = max(last, d.ID); keep[d.ID] != c.origin.Node {
				b.RemoveRange(d.ID, s.Replica, d.Span)
			}
		}
		err = b.Commit(true)
		if b.Close(); err != nil {
			return 0, err
		}
	}
	return last, nil
}

func (c *copied) createPlacement(boot placement.Bootstrap, counters catalog.Counters, decisions map[ids.Attempt]*pontoonpb.Decision) error {
	s := recovery.SoleVoter(ids.PlacementRange, ids.Span{}, c.origin.Node)
	boot.Ranges = append(slices.Clip(boot.Ranges), s.Descriptor)
	if err := placement.InitEngine(c.meta, s, boot); err != nil {
		return err
	}
	counters.Epoch = max(counters.Epoch, 1)
	k := catalog.New(boot)
	records := k.Advance(counters)
	for _, d := range decisions {
		_, added := k.Apply(&pontoonpb.PlacementCommand{
			Kind: &pontoonpb.PlacementCommand_Decide{Decide: &pontoonpb.DecisionCommand{Committed: d}},
		})
		records = append(records, added...)
	}
	b := c.meta.NewBatch()
	defer b.Close()
	if err := recovery.WriteRecords(b, records); err != nil {
		return err
	}
	return b.Commit(true)
}

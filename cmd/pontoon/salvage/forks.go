package salvage

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sort"
	"strings"

	"github.com/pontoon-kv/pontoon/cluster/recovery"
	"github.com/pontoon-kv/pontoon/internal/revision/jump"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

var errForked = errors.New("the cluster's history has forked, and a file can have the writes of only one side")

// pair is two directories, in order.
type pair struct{ a, b *history }

// fork describes directories that have continued from a common state in different ways: after a quorum started on old
// disks, or after a range recovery during a partition.
type fork struct {
	all   []*history
	sides [][]*history
	// writer is an old copy that has taken writes, if the other side is not known to have any of its own.
	writer *history
}

// findFork returns nil unless the history has forked. The branches reuse terms, indexes and revisions, so it compares the
// newest writes of their replicas. Old copies that ran without taking a write are no fork: they are only from an earlier
// moment, and can be rewound.
func findFork(all []*history) (*fork, error) {
	differences, err := compareAll(all)
	if err != nil {
		return nil, err
	}
	forked := map[pair]bool{}
	separate := func(a, b *history) {
		forked[pair{a, b}] = true
		forked[pair{b, a}] = true
	}
	for p, ab := range differences {
		ba := differences[pair{p.b, p.a}]
		bothWrote := ab.excluded && (ba.excluded || ba.ahead)
		split := p.a.removed(p.b) && p.b.removed(p.a)
		if bothWrote || ab.givenUp || split {
			separate(p.a, p.b)
		}
	}
	f := &fork{all: all}
	oneSided := len(forked) == 0
	for _, r := range findRestores(all) {
		for _, h := range r.branch() {
			wrote, err := r.wroteSince(h, differences[pair{r.witness, h}])
			if err != nil {
				return nil, err
			}
			if !wrote {
				continue
			}
			separate(h, r.witness)
			if oneSided {
				f.writer = h
			}
		}
	}
	if len(forked) == 0 {
		return nil, nil
	}
	f.sides = sides(all, forked)
	return f, nil
}

// refusal returns the error that names the directories of each side.
func (f *fork) refusal() error {
	var choices []string
	for _, side := range f.sides {
		var newest ids.Revision
		var userChanges uint64
		for _, h := range side {
			newest = max(newest, h.newest)
			if h.users != nil {
				userChanges = max(userChanges, h.users.committed.Version())
			}
		}
		summary := fmt.Sprintf("last write at revision %d", newest)
		if userChanges > 0 {
			summary += fmt.Sprintf("; changes to users, roles and tenants: %d", userChanges)
		}
		dirs := f.dirs(func(h *history) bool { return slices.Contains(side, h) })
		choices = append(choices, fmt.Sprintf("%s (%s)", dirs, summary))
	}
	return fmt.Errorf("%w: pass either %s. To compare the sides, salvage each into its own file", errForked, strings.Join(choices, ", or "))
}

// dirs lists some of the directories, in the order in which they were passed.
func (f *fork) dirs(include func(*history) bool) string {
	var dirs []string
	for _, h := range f.all {
		if include(h) {
			dirs = append(dirs, h.dir)
		}
	}
	return strings.Join(dirs, " ")
}

// compareAll returns, for each ordered pair, what the first directory has and the second lacks.
func compareAll(all []*history) (map[pair]difference, error) {
	differences := map[pair]difference{}
	for _, a := range all {
		for _, b := range all {
			if a == b {
				continue
			}
			d, err := a.compare(b)
			if err != nil {
				return nil, err
			}
			differences[pair{a, b}] = d
		}
	}
	return differences, nil
}

// difference describes the writes of one directory that another one lacks.
type difference struct {
	lacking  bool // there is one
	excluded bool // the other's history has continued without one
	givenUp  bool // it has done so by a range recovery
	ahead    bool // one is newer than all of the other's, or is not on an old copy
}

func (h *history) compare(other *history) (d difference, err error) {
	restarted, rolledBack := other.ranOnCopy(h), other.ranOnCopy(h) || h.ranOnCopy(other)
	d = h.users.compare(other.users, restarted)
	for _, own := range h.replicas {
		w := own.last
		d.ahead = d.ahead || max(w.Revision, own.tail.Omitted) > other.newest
		r := other.replicaOf([]byte(w.Key))
		if w.Revision == 0 || r == nil {
			continue
		}
		found, err := r.find(other.data, w)
		rebuilt := recovery.Rebuilds(r.Desc) > recovery.Rebuilds(own.Desc)
		switch {
		case err != nil:
		case found == present && !d.excluded && (h.behind(other.copied) || other.behind(h.copied)):
			d.excluded, err = h.differsEarlier(own, other, r)
		case found == present:
		case found == absent:
			d.lacking = true
			d.givenUp = d.givenUp || rebuilt
			// The writes of an old copy may predate the restore; wroteSince dates them.
			onCopy := (h.rolledBack || h.misled) && !other.behind(h.copied)
			var pending bool
			pending, err = r.awaits(other.data, w)
			d.ahead = d.ahead || !onCopy && !pending
			d.excluded = d.excluded || restarted
			if !d.excluded && err == nil {
				d.excluded, err = r.excludes(other.data, own)
			}
		case rolledBack:
			d.excluded = true
		case rebuilt && found == vanished && w.Revision == h.newest:
			// A recovery compacts, and then skips revisions. A write that it has given up is newer than all that it has kept.
			var later bool
			gap := ids.Revision(jump.LeastGap(int64(w.Revision), int64(other.newest)))
			later, err = other.hasWriteIn(w.Revision-1, w.Revision+gap)
			d.givenUp = d.givenUp || !later
		}
		if err != nil {
			return d, other.unusable(err)
		}
	}
	return d, nil
}

// These limit the search for a difference before a replica's newest write.
const earlierRevisions, earlierWritesMax = 1000, 100

// differsEarlier reports whether r lacks a recent write of own. The same client may have made the same last write on both
// branches, even at the same revision.
func (h *history) differsEarlier(own *committedReplica, other *history, r *committedReplica) (bool, error) {
	writes := slices.Collect(maps.Keys(own.tail.Writes))
	view, left := h.data.View(), earlierWritesMax
	defer view.Close()
	err := view.Versions(own.Desc.Span, max(own.MaxRevision-earlierRevisions, 0), own.MaxRevision, func(key []byte, v *storage.Version) bool {
		if !v.Replaced {
			writes, left = append(writes, recovery.WriteOf(key, v)), left-1
		}
		return left > 0
	})
	for _, w := range writes {
		if err != nil || !r.complete([]byte(w.Key), w.Revision) || !r.Desc.Span.Contains([]byte(w.Key)) {
			continue
		}
		var found presence
		if found, err = r.find(other.data, w); found == absent {
			return true, err
		}
	}
	return false, err
}

func (h *history) removed(other *history) bool {
	return slices.Contains(h.origin.Former, other.origin.Node)
}

// ranOnCopy reports whether the node has become active on a directory that is older than the witness remembers.
func (h *history) ranOnCopy(witness *history) bool {
	return h.behind(witness.copied) && h.marks.LastStart() > h.marks.CopiedIn(h.origin.Node, witness.marks)
}

// sides groups the directories. One that stopped before the fork may be on several sides, and that of a removed node on none.
func sides(all []*history, forked map[pair]bool) (out [][]*history) {
	rejects := func(a, b *history) bool {
		return b.removed(a) || slices.ContainsFunc(all, func(old *history) bool {
			return old.ranOnCopy(b) && (a == old || old.misleads(a.copied, old.marks.CopiedIn(old.origin.Node, b.marks)))
		})
	}
	var forks []*history
	for _, a := range all {
		if slices.ContainsFunc(all, func(b *history) bool { return forked[pair{a, b}] }) {
			forks = append(forks, a)
		}
	}
	for _, first := range forks {
		if slices.Contains(slices.Concat(out...), first) {
			continue
		}
		side := []*history{first}
		for _, a := range slices.Concat(forks, all) {
			if !slices.ContainsFunc(side, func(b *history) bool { return a == b || forked[pair{a, b}] || rejects(a, b) || rejects(b, a) }) {
				side = append(side, a)
			}
		}
		out = append(out, side)
	}
	return out
}

// caveats returns the reasons why acknowledged writes may be missing even from ranges with a quorum.
func (v *survivors) caveats() (out []string, err error) {
	if slices.ContainsFunc(groups(v.plan), func(r *recovery.Range) bool { return recovery.Rebuilds(r.Newest.Desc) > 0 }) {
		out = append(out, "the cluster has been through a range recovery, so writes that only the lost nodes had may be missing")
	}
	if v.fork != nil {
		leftOut := v.fork.dirs(func(h *history) bool { return !slices.Contains(v.histories, h) })
		out = append(out, "the history has forked, and the file has the side that took writes; left out, with no writes of their own: "+leftOut)
	}
	for _, r := range v.plan.Ranges {
		if r.Discarded != nil {
			out = append(out, fmt.Sprintf("the newest replica of range %d, in %s, is quarantined, so its last writes may be missing",
				r.ID, v.on(r.Discarded.Node).dir))
		}
	}
	for _, h := range v.histories {
		if dropped, err := v.drops(h); err != nil {
			return nil, err
		} else if dropped {
			out = append(out, h.dir+" has committed writes that the replicas with newer logs lack, so those may be missing")
		}
	}
	return out, nil
}

// drops reports whether the survivors lack the newest write of one of a directory's replicas.
func (v *survivors) drops(h *history) (bool, error) {
	for _, r := range h.replicas {
		survivor := v.survivorOf([]byte(r.last.Key))
		if r.last.Revision == 0 || survivor == nil {
			continue
		}
		if c := v.on(survivor.Node); len(c.damage) == 0 {
			if found, err := survivor.find(c.data, r.last); err != nil {
				return false, c.unusable(err)
			} else if found == absent {
				return true, nil
			}
		}
	}
	return false, nil
}

// survivorOf returns the replica from which a key is saved, or nil.
func (v *survivors) survivorOf(key []byte) *committedReplica {
	all := v.plan.Ranges
	i := sort.Search(len(all), func(i int) bool { return bytes.Compare(all[i].Span.End, key) > 0 })
	if i == len(all) || !all[i].Span.Contains(key) {
		return nil
	}
	return &committedReplica{Replica: all[i].Survivor}
}

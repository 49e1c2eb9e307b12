package salvage

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sort"
	"strings"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/recovery"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

var errForked = errors.New("the cluster's history has forked, and a file can have the writes of only one side")

// pair is two directories, in order.
type pair struct{ a, b *history }

// checkForks returns an error that names the sides if the directories have continued from a common state in different ways:
// after a quorum started on old disks, or after a range recovery during a partition. The branches reuse terms, indexes and
// revisions, so it compares the newest writes of their replicas.
func checkForks(all []*history) error {
	forked := map[pair]bool{}
	for i, a := range all {
		for _, b := range all[:i] {
			ab, errA := a.compare(b)
			ba, errB := b.compare(a)
			if err := errors.Join(errA, errB); err != nil {
				return err
			}
			// Old disks that ran without taking a write are only from an earlier moment, and can be rewound.
			bothWrote := ab.excluded && (ba.excluded || ba.ahead) || ba.excluded && ab.ahead
			if bothWrote || ab.givenUp || ba.givenUp || a.removed(b) && b.removed(a) {
				forked[pair{a, b}], forked[pair{b, a}] = true, true
			}
		}
	}
	if len(forked) == 0 {
		return nil
	}
	var choices []string
	for _, side := range sides(all, forked) {
		var dirs []string
		var newest ids.Revision
		for _, h := range all {
			if slices.Contains(side, h) {
				dirs, newest = append(dirs, h.dir), max(newest, h.newest)
			}
		}
		choices = append(choices, fmt.Sprintf("%s (last write at revision %d)", strings.Join(dirs, " "), newest))
	}
	return fmt.Errorf("%w: pass either %s. To compare the sides, salvage each into its own file", errForked, strings.Join(choices, ", or "))
}

// difference describes the writes of one directory that another one lacks.
type difference struct {
	excluded bool // the other's history has continued without one
	givenUp  bool // it has done so by a range recovery
	ahead    bool // one is newer than all of the other's, or the other is an old copy
}

func (h *history) compare(other *history) (d difference, err error) {
	restarted, rolledBack := other.ranOnCopy(h), other.ranOnCopy(h) || h.ranOnCopy(other)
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
			d.givenUp = d.givenUp || rebuilt
			d.ahead = d.ahead || other.behind(h.copied)
			if d.excluded = d.excluded || restarted || r.complete([]byte(w.Key), w.Revision); !d.excluded {
				d.excluded, err = r.overtook(other.data, own)
			}
		case rolledBack:
			d.excluded = true
		case rebuilt && found == vanished && w.Revision == h.newest:
			// A recovery compacts, and then skips revisions. A write that it has given up is newer than all that it has kept.
			var later bool
			later, err = other.hasWriteIn(w.Revision-1, w.Revision+recovery.RevisionSkip/2)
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
	all := v.plan.Ranges
	for _, r := range h.replicas {
		key := []byte(r.last.Key)
		i := sort.Search(len(all), func(i int) bool { return bytes.Compare(all[i].Span.End, key) > 0 })
		if r.last.Revision == 0 || i == len(all) || !all[i].Span.Contains(key) {
			continue
		}
		survivor := &committedReplica{Replica: all[i].Survivor}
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

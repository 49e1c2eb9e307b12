package adopt

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// Locks rank keys by create revision, and queues by mod revision. So the creation and the last change of each key are
// written in the source's order, at one revision of the destination for each of the source.

// ordered reports whether a key keeps its rank. Kubernetes compares only the revisions of one object.
func (s *Spec) ordered(kv *mvccpb.KeyValue) bool {
	return !IsKubernetesObject(kv.Value) && (!s.Unordered || kv.Lease != 0)
}

// IsKubernetesObject recognizes the values that an apiserver stores as protobuf, or encrypted.
func IsKubernetesObject(value []byte) bool {
	return bytes.HasPrefix(value, []byte("k8s\x00")) || isEncrypted(value)
}

func isEncrypted(value []byte) bool { return bytes.HasPrefix(value, []byte("k8s:enc:")) }

// CheckRenaming returns an error if a value may be unreadable under another key. namespaceFlags lead to a namespace.
func CheckRenaming(key string, value []byte, namespaceFlags string) error {
	if !isEncrypted(value) {
		return nil
	}
	return fmt.Errorf("the value of %q is encrypted by Kubernetes, which may not decrypt it under another key: keep "+
		"the prefix, if necessary in a namespace (%s), or pass --allow-encrypted", key, namespaceFlags)
}

const (
	// These keep a series within etcd's default for --max-txn-ops, which applies to the sum of its levels.
	stepKeysMax = 16
	stepsMax    = 92
	// stepTime is about how long a step takes on a fast network.
	stepTime = time.Millisecond
)

const unorderedRemedy = "if no client ranks keys without leases by revision, as queues do, pass --unordered"

// LacksOrder reports whether the copy is from a release that did not keep the order, and nobody has accepted that.
func (r *Record) LacksOrder() bool {
	return !r.InOrder && !r.Reordering && !r.Unordered && r.Whole.Source != 0 && !r.Phase.IsCut()
}

// settled returns the source's revision up to which a copy need not write the changes again.
func (r *Record) settled() int64 {
	if r.Reordering {
		return r.Replayed
	}
	return max(r.Trusted, r.Replayed)
}

// CheckOrder returns an error if a cut would hand over keys in another order than the source's.
func (r *Record) CheckOrder() error {
	if !r.LacksOrder() {
		return nil
	}
	return fmt.Errorf("the copy of %s may not have the order of the source's revisions: copy it again with --recopy, or, %s", r.Name, unorderedRemedy)
}

// change is a write that the source has made at a revision.
type change struct {
	revision int64
	kind     changeKind
	kv       *mvccpb.KeyValue // a creation may have the value of a later update
}

// changeKind is in the order in which the changes of one key and revision apply.
type changeKind byte

const (
	deletion changeKind = iota
	creation
	update
)

func deletionOf(key []byte, revision int64) change {
	return change{revision: revision, kind: deletion, kv: &mvccpb.KeyValue{Key: key}}
}

func changeOf(e *mvccpb.Event) change {
	switch {
	case e.Type == mvccpb.DELETE:
		return deletionOf(e.Kv.Key, e.Kv.ModRevision)
	case e.Kv.CreateRevision == e.Kv.ModRevision:
		return change{revision: e.Kv.ModRevision, kind: creation, kv: e.Kv}
	}
	return change{revision: e.Kv.ModRevision, kind: update, kv: e.Kv}
}

// changesAfter returns what gives a key its value and its ranks, if all changes up to a revision are written.
func (s *Spec) changesAfter(kv *mvccpb.KeyValue, revision int64) []change {
	last := change{revision: kv.ModRevision, kind: update, kv: kv}
	if kv.CreateRevision <= revision {
		return []change{last}
	}
	first := change{revision: kv.CreateRevision, kind: creation, kv: kv}
	if kv.CreateRevision == kv.ModRevision || !s.ordered(kv) {
		return []change{first}
	}
	return []change{first, last}
}

func (s *Spec) ranks(c change) bool { return c.kind != deletion && s.ordered(c.kv) }

// condense drops the changes that leave no trace: all of a key but its last, and the creation that this one follows.
func condense(changes []change) (kept []change) {
	started := map[string]bool{} // has an entry for each key that changes later; true once earlier changes do not matter
	for _, c := range slices.Backward(changes) {
		done, changesLater := started[string(c.kv.Key)]
		if done || changesLater && c.kind == update {
			continue
		}
		started[string(c.kv.Key)] = c.kind != update
		kept = append(kept, c)
	}
	slices.Reverse(kept)
	return kept
}

// replay writes changes, which must be in the order of their revisions.
func (s *session) replay(ctx context.Context, changes []change) error {
	changes = condense(changes)
	unranked := map[string]change{} // the keys whose last change has no rank
	var ranked []change
	for _, c := range changes {
		if s.rec.ranks(c) {
			ranked = append(ranked, c)
			delete(unranked, string(c.kv.Key))
		} else {
			unranked[string(c.kv.Key)] = c
		}
	}
	if err := s.writeInOrder(ctx, ranked); err != nil {
		return err
	}
	var ops []*pb.RequestOp
	for _, c := range changes {
		if unranked[string(c.kv.Key)] == c {
			ops = append(ops, s.opOf(c))
		}
	}
	return s.write(ctx, ops)
}

func (s *session) opOf(c change) *pb.RequestOp {
	if c.kind == deletion {
		return deleteOp(s.dst.key(c.kv.Key), nil)
	}
	return putOp(s.dst.key(c.kv.Key), c.kv.Value, c.kv.Lease)
}

// byRevision groups puts into steps. A key that is created and then updated, with nothing in between, needs only one,
// which matters because a series cannot put a key twice.
func byRevision(puts []change) (steps [][]change) {
	for len(puts) > 0 {
		n := slices.IndexFunc(puts, func(c change) bool { return c.revision != puts[0].revision })
		if n < 0 {
			n = len(puts)
		}
		step := slices.Clone(puts[:n])
		puts = puts[n:]
		if last := len(steps) - 1; last >= 0 && len(steps[last]) == 1 && n == 1 && bytes.Equal(steps[last][0].kv.Key, step[0].kv.Key) {
			steps[last][0].kv = step[0].kv
			continue
		}
		slices.SortFunc(step, func(a, b change) int { return bytes.Compare(a.kv.Key, b.kv.Key) })
		steps = append(steps, step)
	}
	return steps
}

// writeInOrder writes condensed puts. A revision that exceeds the destination's limits is split in key order, which is how
// etcd breaks ties.
func (s *session) writeInOrder(ctx context.Context, puts []change) error {
	steps := byRevision(puts)
	for limit := stepsMax; len(steps) > 0; {
		series, keys := nextSeries(steps, limit, cmp.Or(s.seriesKeysMax, txnOpsMax))
		done, err := s.writeSeries(ctx, series)
		if keys > 1 && tooLarge(err) {
			s.seriesKeysMax = keys / 2
			continue
		}
		if err != nil {
			return withRemedy(err)
		}
		if written := len(series[0]); written < len(steps[0]) {
			steps[0] = steps[0][written:]
			continue
		}
		steps = steps[done:]
		limit = stepsMax
		if done < len(series) {
			limit = 2 * done
		}
	}
	return nil
}

// nextSeries returns the first steps that fit in one request, or a part of the first one, and counts their keys.
func nextSeries(steps [][]change, stepLimit, keyLimit int) (series [][]change, keys int) {
	seen := map[string]bool{}
	var total int64
	for _, step := range steps[:min(len(steps), stepLimit)] {
		fitting := 0
		for _, c := range step {
			total += size(c.kv)
			if len(seen) > 0 && (len(seen) == keyLimit || total > txnBytesMax/2 || seen[string(c.kv.Key)]) {
				break
			}
			seen[string(c.kv.Key)] = true
			fitting++
		}
		if fitting < len(step) || fitting > stepKeysMax {
			if len(series) == 0 {
				return [][]change{step[:fitting]}, fitting
			}
			break
		}
		series = append(series, step)
		keys += fitting
	}
	return series, keys
}

// writeSeries writes the first steps with one request, and returns how many. It may have written more, which the next call
// replaces.
func (s *session) writeSeries(ctx context.Context, series [][]change) (done int, _ error) {
	// Registering puts keys ahead of their turn, and a resumed rebase would leave them there. Its keys have their leases anyway.
	register := len(series) > 2 && s.rec.Rebasing == 0
	if err := s.vacate(ctx, slices.Concat(series...), register); err != nil {
		return 0, err
	}
	steps := make([][]*pb.RequestOp, len(series))
	for i, step := range series {
		for _, c := range step {
			steps[i] = append(steps[i], s.opOf(c))
		}
	}
	if len(steps) == 1 {
		return 1, s.commit(ctx, steps[0]...)
	}
	resp, err := commitAll(ctx, []*session{s}, append(steps[0], gate.Series(steps[1:])))
	if err != nil {
		return 0, err
	}
	committed := gate.StepsDone(resp)
	for _, step := range committed {
		s.lastStep = step.GetResponseTxn().GetHeader().GetRevision()
	}
	return 1 + len(committed), nil
}

// vacate deletes the keys that are about to be created, because only a new key gets a new create revision. It comes right
// before their creation, so that an interrupted copy lacks few of them.
//
// With register, it first puts one key of each lease. A range must register with a lease before it attaches a key, and
// soon drops an unused registration. In a series, each step that waits for one would be overtaken by the next.
func (s *session) vacate(ctx context.Context, changes []change, register bool) error {
	var puts, deletes []*pb.RequestOp
	registered := map[int64]bool{0: true}
	for _, c := range changes {
		if c.kind == creation {
			deletes = append(deletes, deleteOp(s.dst.key(c.kv.Key), nil))
		}
		if register && !registered[c.kv.Lease] {
			registered[c.kv.Lease] = true
			puts = append(puts, s.opOf(c))
		}
	}
	if err := s.write(ctx, puts); err != nil {
		return err
	}
	return s.write(ctx, deletes)
}

package history

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// Violation is an answer that no correct store can have given.
type Violation struct {
	Rule string
	Text string
	Ops  []Op // the witnesses; the first one is the wrong operation
}

func (v Violation) String() string {
	var s strings.Builder
	s.WriteString(v.Rule + ": " + v.Text)
	for i := range v.Ops {
		s.WriteString(fmt.Sprintf("\n    %+v", v.Ops[i]))
	}
	return s.String()
}

// violationsMax bounds a report. Most violations after the first few follow from these.
const violationsMax = 20

// Check returns the violations in a history, at most violationsMax. The order of ops does not matter.
func Check(ops []Op) []Violation {
	c := newChecker(ops)
	c.checkUnique()
	c.checkRealTime()
	for _, o := range c.ops {
		if o.reads() {
			c.checkRead(o)
		}
		switch {
		case o.Kind != CAS:
		case o.mutates():
			for _, cond := range o.conditions() {
				c.checkCondition(o, cond)
			}
		case o.Outcome == OK:
			c.checkRefusal(o)
		}
	}
	return c.found
}

// CheckDense returns the places where revisions do not rise by exactly one, beginning with first. Clusters
// without faults promise this, because no outcome is unknown there.
func CheckDense(ops []Op, first int64) []Violation {
	c := newChecker(ops)
	var at []*mutation
	for _, m := range c.mutations {
		switch {
		case m.rev != 0:
			at = append(at, m)
		case m.op.Outcome == Unknown:
			c.report("dense", "an outcome is unknown although nothing failed")(m.op)
		}
	}
	slices.SortFunc(at, func(a, b *mutation) int { return cmp.Compare(a.rev, b.rev) })
	for i, m := range at {
		if want := first + int64(i); m.rev != want {
			c.report("dense", "revision %d where %d was expected", m.rev, want)(m.op)
			break
		}
	}
	return c.found
}

// mutation is an operation that changed something, or may have.
type mutation struct {
	op  *Op
	rev int64 // 0: not known
}

// write is what a mutation did to one key.
type write struct {
	*mutation
	key, value string // value "": a delete
	// goneBy is the least revision at which a read did not find the key, although no known delete explains
	// it. A delete of unknown outcome then happened at or before it.
	goneBy int64
	// create and version are what etcd would answer. They are 0 if that cannot be known.
	create, version int64
}

func (w *write) deletes() bool { return w.value == "" }

// keyWrites are the mutations of one key.
type keyWrites struct {
	known []*write // by revision
	// maybeDeletes are deletes of unknown outcome. No read can prove them.
	maybeDeletes []*Op
	// unplaced reports that a put has an unknown outcome and no read saw it.
	unplaced bool
	// seen is the key at each of its mod revisions, as the first read returned it.
	seen map[int64]KV
}

type checker struct {
	ops       []*Op
	mutations []*mutation
	values    map[string]*write // by the value written
	keys      map[string]*keyWrites
	found     []Violation
}

func newChecker(ops []Op) *checker {
	c := &checker{values: map[string]*write{}, keys: map[string]*keyWrites{}}
	for i := range ops {
		c.ops = append(c.ops, &ops[i])
	}
	slices.SortStableFunc(c.ops, func(a, b *Op) int { return cmp.Compare(a.Began, b.Began) })
	c.collect()
	c.place()
	c.derive()
	return c
}

func (c *checker) report(rule, format string, args ...any) func(ops ...*Op) {
	v := Violation{Rule: rule, Text: fmt.Sprintf(format, args...)}
	return func(ops ...*Op) {
		for _, o := range ops {
			v.Ops = append(v.Ops, *o)
		}
		if len(c.found) < violationsMax {
			c.found = append(c.found, v)
		}
	}
}

// collect fills the tables of written values, keys and mutations.
func (c *checker) collect() {
	for _, o := range c.ops {
		if o.Kind == Read {
			continue
		}
		m := &mutation{op: o}
		if o.mutates() {
			m.rev = o.Revision
		}
		if o.mutates() || o.Outcome == Unknown {
			c.mutations = append(c.mutations, m)
		}
		if o.Kind != Delete {
			c.file(m, o.Key, o.Value)
			for _, kv := range o.More {
				c.file(m, kv.Key, kv.Value)
			}
		}
	}
}

func (c *checker) file(m *mutation, key, value string) {
	if other := c.values[value]; other != nil {
		c.report("history", "value %q is written twice, which makes the history worthless", value)(m.op, other.op)
	}
	c.values[value] = &write{mutation: m, key: key, value: value}
	if c.keys[key] == nil {
		c.keys[key] = &keyWrites{seen: map[int64]KV{}}
	}
}

// place gives each mutation of unknown outcome the revision at which a read saw it. It then sorts the writes
// of each key.
func (c *checker) place() {
	for _, o := range c.ops {
		if !o.reads() {
			continue
		}
		for _, kv := range o.KVs {
			if w := c.values[kv.Value]; w != nil && w.rev == 0 && w.op.Outcome == Unknown && w.key == kv.Key {
				w.rev = kv.Mod
			}
		}
	}
	for _, w := range c.values {
		switch k := c.keys[w.key]; {
		case w.rev != 0:
			k.known = append(k.known, w)
		case w.op.Outcome == Unknown:
			k.unplaced = true
		}
	}
	for _, m := range c.mutations {
		if m.op.Kind != Delete && len(m.op.Drop) == 0 {
			continue
		}
		for key, k := range c.keys {
			switch {
			case !m.op.deletes(key):
			case m.rev != 0:
				k.known = append(k.known, &write{mutation: m, key: key})
			default:
				k.maybeDeletes = append(k.maybeDeletes, m.op)
			}
		}
	}
	for _, k := range c.keys {
		slices.SortFunc(k.known, func(a, b *write) int { return cmp.Compare(a.rev, b.rev) })
	}
}

// derive computes create revisions and versions where everything is known. It also finds the deletes that
// reads prove.
func (c *checker) derive() {
	for _, k := range c.keys {
		if k.unplaced || len(k.maybeDeletes) > 0 {
			continue // a write that timed out may or may not count; CheckTimeline checks these versions
		}
		var create, version int64
		for _, w := range k.known {
			switch {
			case w.deletes():
				create, version = 0, 0
			case version == 0:
				create, version = w.rev, 1
			default:
				version++
			}
			w.create, w.version = create, version
		}
	}
	for _, o := range c.ops {
		if !o.reads() {
			continue
		}
		c.missing(o, func(_ string, k *keyWrites, w *write) {
			if k.maybeDeleted(o) && (w.goneBy == 0 || w.goneBy > o.state()) {
				w.goneBy = o.state()
			}
		})
	}
}

// missing calls f for every key that a read did not find, although the newest known write at its revision put
// it.
func (c *checker) missing(o *Op, f func(key string, k *keyWrites, w *write)) {
	seen := make(map[string]bool, len(o.KVs))
	for _, kv := range o.KVs {
		seen[kv.Key] = true
	}
	for key, k := range c.keys {
		if seen[key] || !o.covers(key) {
			continue
		}
		if w := k.newest(o.state()); w != nil && !w.deletes() {
			f(key, k, w)
		}
	}
}

func (c *checker) checkUnique() {
	at := map[int64]*mutation{}
	for _, m := range c.mutations {
		if m.rev == 0 {
			continue
		}
		if other := at[m.rev]; other != nil {
			c.report("unique", "revision %d was given out twice", m.rev)(m.op, other.op)
		}
		at[m.rev] = m
	}
}

// checkRealTime goes through time. It tracks the greatest revision that is certainly in the past.
func (c *checker) checkRealTime() {
	type end struct {
		at, rev int64
		op      *Op
	}
	revs := map[*Op]int64{} // operations that have a place in the order
	var ends []end
	for _, o := range c.ops {
		if o.Outcome == OK && o.Revision != 0 && !o.Serializable { // a serializable read may be stale
			revs[o] = o.Revision
			ends = append(ends, end{o.Ended, o.Revision, o})
		}
	}
	for _, m := range c.mutations {
		if m.op.Outcome == Unknown && m.rev != 0 {
			revs[m.op] = m.rev
			// The operation has no end, so nothing has to come after it. But it comes after every operation
			// that ended before it began.
		}
	}
	slices.SortFunc(ends, func(a, b end) int { return cmp.Compare(a.at, b.at) })
	var past end
	next := 0
	for _, o := range c.ops {
		for next < len(ends) && ends[next].at < o.Began {
			if ends[next].rev > past.rev {
				past = ends[next]
			}
			next++
		}
		rev, ok := revs[o]
		if !ok || past.op == nil {
			continue
		}
		mutates := o.Changed || o.Outcome == Unknown
		if rev < past.rev || mutates && rev == past.rev {
			c.report("real time", "revision %d, although %d was there before it began", rev, past.rev)(o, past.op)
		}
	}
}

// checkRead compares the result of a read with the newest write at or below its revision, for every key that
// it covers.
func (c *checker) checkRead(o *Op) {
	seen := make(map[string]bool, len(o.KVs))
	for _, kv := range o.KVs {
		if seen[kv.Key] || !o.covers(kv.Key) {
			c.report("exact", "key %q is there twice, or was not asked for", kv.Key)(o)
		}
		seen[kv.Key] = true
		c.checkKV(o, kv, o.state())
	}
	c.missing(o, func(key string, k *keyWrites, w *write) {
		if !k.maybeDeleted(o) {
			c.report("exact", "key %q is missing at revision %d: it was written at %d", key, o.state(), w.rev)(o, w.op)
		}
	})
}

// checkKV checks one key in the result of a read at a revision.
func (c *checker) checkKV(o *Op, kv KV, at int64) {
	w := c.values[kv.Value]
	switch {
	case w == nil || w.key != kv.Key:
		c.report("exact", "key %q has a value that nobody wrote to it: %q", kv.Key, kv.Value)(o)
		return
	case w.op.Outcome == Failed || w.op.Outcome == OK && !w.op.Changed:
		c.report("exact", "key %q has the value %q of a write that failed", kv.Key, kv.Value)(o, w.op)
		return
	case w.op.Began > o.Ended:
		c.report("exact", "key %q has a value %q from the future", kv.Key, kv.Value)(o, w.op)
	case kv.Mod > at:
		c.report("exact", "key %q has mod revision %d in a read at %d", kv.Key, kv.Mod, at)(o, w.op)
	case kv.Mod != w.rev:
		c.report("exact", "key %q has mod revision %d, but was written at %d", kv.Key, kv.Mod, w.rev)(o, w.op)
	case w.goneBy != 0 && at >= w.goneBy:
		c.report("exact", "key %q of revision %d is back at %d: at %d it was gone", kv.Key, kv.Mod, at, w.goneBy)(o, w.op)
	}
	k := c.keys[kv.Key]
	if newest := k.newest(at); newest != nil && newest.rev > kv.Mod {
		c.report("exact", "key %q is from revision %d in a read at %d: it was written again at %d", kv.Key, kv.Mod, at,
			newest.rev)(o, newest.op)
	}
	if kv.Version != 0 { // 0: the client did not record it
		c.checkLife(o, k, kv, w)
	}
}

// checkLife checks a key's create revision and version.
func (c *checker) checkLife(o *Op, k *keyWrites, kv KV, w *write) {
	switch first, ok := k.seen[kv.Mod]; {
	case !ok:
		k.seen[kv.Mod] = kv
	case first != kv:
		c.report("exact", "key %q was %+v and is now %+v", kv.Key, first, kv)(o)
	}
	switch {
	case kv.Create > kv.Mod || (kv.Create == kv.Mod) != (kv.Version == 1):
		c.report("exact", "key %q is impossible: %+v", kv.Key, kv)(o)
	case w.version != 0 && (kv.Create != w.create || kv.Version != w.version):
		c.report("exact", "key %q has create revision %d and version %d, not %d and %d", kv.Key, kv.Create, kv.Version,
			w.create, w.version)(o, w.op)
	}
}

// newest returns the last known write at or below a revision.
func (k *keyWrites) newest(at int64) *write {
	i, _ := slices.BinarySearchFunc(k.known, at, func(w *write, at int64) int {
		if w.rev > at {
			return 1
		}
		return -1
	})
	if i == 0 {
		return nil
	}
	return k.known[i-1]
}

// maybeDeleted reports whether a delete of unknown outcome may have happened before the end of a read.
func (k *keyWrites) maybeDeleted(read *Op) bool {
	return slices.ContainsFunc(k.maybeDeletes, func(d *Op) bool { return d.Began < read.Ended })
}

// checkCondition checks the newest write to a key before a conditional one. If the condition named a
// revision, it is the revision of that write. If the condition was that the key does not exist, that write is
// a delete.
func (c *checker) checkCondition(o *Op, cond KV) {
	k := c.keys[cond.Key]
	if k == nil {
		k = &keyWrites{} // the key was never written
	}
	w := k.newest(o.Revision - 1)
	switch {
	case cond.Mod != 0 && (w == nil || w.rev < cond.Mod) && !k.unplaced: // a put of unknown outcome may have any revision
		c.report("condition", "key %q was not written at %d, but this was done at %d", cond.Key, cond.Mod, o.Revision)(o)
	case w == nil:
	case cond.Mod != 0 && (w.rev > cond.Mod || w.rev == cond.Mod && w.deletes()),
		cond.Mod == 0 && !w.deletes() && !k.maybeDeleted(o):
		c.report("condition", "key %q was last written at %d when this was done at %d, not at %d", cond.Key, w.rev, o.Revision,
			cond.Mod)(o, w.op)
	case cond.Mod != 0 && w.rev == cond.Mod && w.goneBy != 0 && w.goneBy < o.Revision:
		c.report("condition", "key %q was gone at %d when this was done at %d", cond.Key, w.goneBy, o.Revision)(o, w.op)
	}
}

// checkRefusal checks the state that a refused conditional write found: at least one condition has to be
// false there.
func (c *checker) checkRefusal(o *Op) {
	found := map[string]int64{}
	for _, kv := range o.KVs {
		found[kv.Key] = kv.Mod
	}
	for _, cond := range o.conditions() {
		if found[cond.Key] != cond.Mod {
			return
		}
	}
	c.report("condition", "this was refused although every key was as it asked for")(o)
}

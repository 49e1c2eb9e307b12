// Package keycount remembers how many keys are live at a revision. etcd's answer to a page of a list has the
// number of all keys from the page to the end of the list, and walking over all of them for each page would
// take longer than the list itself.
//
// What a revision shows never changes, so its counts stay true. The first count of a span walks over the
// keys, and notes every 1024th of them with the number of keys before it. A later count at the same revision
// takes the difference of two notes, and walks only from its start to the first note, and from the last one
// to its end. So it does not matter which pages of a list this node serves, in which order, where they end,
// or whether ranges were split or merged in between.
//
// The first count at a new revision begins with the notes of an older one, and reads only what has changed
// since then.
//
// Replicas store a count for each MiB of their data (storage/rangestats), so they walk only the ends of a span.
package keycount

import (
	"bytes"
	"cmp"
	"slices"
	"sort"
	"sync"

	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

const (
	// bytesMax bounds the memory of all notes.
	bytesMax = 8 << 20
	// revisionsMax bounds the revisions with notes.
	revisionsMax = 32
	// noteBytes is what a note takes besides its key.
	noteBytes = 48
	// changedShare is the part of the keys whose changes are read to bring old notes up to date. If there are
	// more, all keys are counted again.
	changedShare = 4
	// grownMax is how many times too many keys there may be between two notes.
	grownMax = 4
)

// stepKeys is the number of keys from one note to the next. A shorter span is not noted at all.
var stepKeys = threshold.New("keycount.stepKeys", 1024, 4)

// View is what a count reads.
type View interface {
	// Keys calls fn for each key that is live at a revision, in order, until fn returns false.
	Keys(span ids.Span, at ids.Revision, fn func(key []byte) (more bool)) error
	// Versions calls fn for every version in (from, to], until fn returns false. Keys are in order, and each
	// key's versions are sorted from new to old. A count uses only Tombstone and Create of the newest one, and
	// Create may be 0 if it is unknown.
	Versions(span ids.Span, from, to ids.Revision, fn func(key []byte, v *storage.Version) (more bool)) error
}

// Counts has the notes of a node. Its methods may be called concurrently.
type Counts struct {
	mu        sync.Mutex
	revisions map[ids.Revision]*notes // guarded by mu
	bytes     int                     // guarded by mu: of all notes
	uses      uint64                  // guarded by mu: how often notes were used
	forgotten uint64                  // guarded by mu: how often all notes were dropped
}

// notes are those of one revision.
type notes struct {
	runs  []run // sorted and disjoint; replaced as a whole, so that readers need no lock
	bytes int
	used  uint64 // Counts.uses at the last use
}

// run is a part of the keyspace whose keys were counted. It has at least two notes: its start and its end.
type run struct {
	keys   [][]byte // rising
	before []int64  // live keys from keys[0] to keys[i]
}

func (r *run) start() []byte { return r.keys[0] }
func (r *run) end() []byte   { return r.keys[len(r.keys)-1] }

func (r *run) note(key []byte, before int64) {
	r.keys, r.before = append(r.keys, bytes.Clone(key)), append(r.before, before)
}

// Forget drops all notes, because a replica on this node was found to have wrong keys.
func (c *Counts) Forget() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.revisions, c.bytes = nil, 0
	c.forgotten++
}

// find returns the notes of a revision, if there are any in the span. Otherwise it returns those of an older
// one, not older than floor: the newest that knows nearly as many keys of the span as any other.
func (c *Counts) find(span ids.Span, at, floor ids.Revision) (
	runs []run, from ids.Revision, forgotten uint64,
) {
	c.mu.Lock()
	defer c.mu.Unlock()
	n := c.revisions[at]
	if from = at; n == nil || n.known(span) == 0 {
		n, from = nil, 0
		most := int64(0)
		for rev, o := range c.revisions {
			if rev < at && rev >= floor {
				most = max(most, o.known(span))
			}
		}
		for rev, o := range c.revisions {
			if rev < at && rev >= floor && rev > from && most > 0 && o.known(span) >= most-most/8 {
				n, from = o, rev
			}
		}
	}
	if n == nil {
		return nil, at, c.forgotten
	}
	c.uses++
	n.used = c.uses
	return n.runs, from, c.forgotten
}

// within returns the runs that overlap a span.
func within(runs []run, span ids.Span) []run {
	i := sort.Search(len(runs), func(i int) bool { return bytes.Compare(runs[i].end(), span.Start) > 0 })
	j := sort.Search(len(runs), func(j int) bool { return bytes.Compare(runs[j].start(), span.End) >= 0 })
	return runs[i:max(i, j)]
}

// within returns the first and the last note in a span. They are the same, or in the wrong order, if no key
// is known to be between two notes there.
func (r *run) within(span ids.Span) (from, to int) {
	from = sort.Search(len(r.keys), func(i int) bool { return bytes.Compare(r.keys[i], span.Start) >= 0 })
	to = sort.Search(len(r.keys), func(i int) bool { return bytes.Compare(r.keys[i], span.End) > 0 }) - 1
	return from, to
}

// known returns how many keys of a span need not be counted.
func (n *notes) known(span ids.Span) (keys int64) {
	for _, r := range within(n.runs, span) {
		if from, to := r.within(span); from < to {
			keys += r.before[to] - r.before[from]
		}
	}
	return keys
}

// Counter counts for one read. It may be used by one goroutine at a time.
type Counter struct {
	counts    *Counts
	view      View
	at, floor ids.Revision
	forgotten uint64
	found     []run
	oldest    ids.Revision
}

// Counter returns a counter for a view that shows everything at or below a revision, and all history since
// floor.
func (c *Counts) Counter(view View, at, floor ids.Revision) *Counter {
	return &Counter{counts: c, view: view, at: at, floor: floor, oldest: at}
}

// Oldest returns the revision since which the view must have had all history, for the counts to be right.
func (c *Counter) Oldest() ids.Revision { return c.oldest }

// CountWithin returns how many keys of a span are live at the counter's revision. total is the number of keys in a span
// around it, or 0 if that is unknown.
func (c *Counter) CountWithin(span, around ids.Span, total int64) (n int64, err error) {
	runs, from, forgotten := c.counts.find(span, c.at, c.floor)
	c.forgotten = forgotten
	if len(runs) == 0 {
		if n, ok, err := c.fromTotal(span, around, total); ok || err != nil {
			return n, err
		}
	}
	if runs = within(runs, span); from != c.at {
		if runs, err = c.update(runs, span, from); err != nil {
			return 0, err
		}
	}
	for _, r := range runs {
		from, to := r.within(span)
		if from >= to {
			continue
		}
		gap, err := c.walk(ids.Span{Start: span.Start, End: r.keys[from]})
		if err != nil {
			return 0, err
		}
		n += gap + r.before[to] - r.before[from]
		span.Start = r.keys[to]
	}
	rest, err := c.walk(span)
	return n + rest, err
}

// update brings runs of an older revision up to date, as far as they lie in a span. It returns none if too
// much has changed.
func (c *Counter) update(old []run, span ids.Span, since ids.Revision) (runs []run, err error) {
	for _, r := range old {
		from, to := r.within(span)
		if from >= to {
			continue
		}
		now := run{keys: slices.Clone(r.keys[from : to+1]), before: make([]int64, to+1-from)}
		if ok, err := c.diff(&now, since, (r.before[to]-r.before[from])/changedShare); !ok {
			return nil, err
		}
		more := int64(0)
		for i := range now.before {
			more += now.before[i]
			now.before[i] = r.before[from+i] - r.before[from] + more
		}
		runs = append(runs, now.withoutGrown()...)
	}
	c.oldest = min(c.oldest, since)
	c.found = append(c.found, runs...)
	return runs, nil
}

// withoutGrown leaves out the parts of a run between two notes that have by far too many keys, because many
// were added there since. They are to be counted again, with new notes.
func (r run) withoutGrown() (parts []run) {
	last, from := len(r.keys)-1, 0
	most := grownMax * max(int64(stepKeys.Get()), r.before[last]/int64(last))
	part := func(to int) {
		if from < to {
			p := run{keys: r.keys[from : to+1 : to+1], before: slices.Clone(r.before[from : to+1])}
			for i := range p.before {
				p.before[i] -= r.before[from]
			}
			parts = append(parts, p)
		}
		from = to + 1
	}
	for i := range last {
		if r.before[i+1]-r.before[i] > most {
			part(i)
		}
	}
	part(last)
	return parts
}

// diff sets each note of a run to the number of keys that were added, less those deleted, between it and the previous
// note since a revision. It returns false if that takes more than a number of reads.
func (c *Counter) diff(r *run, since ids.Revision, reads int64) (ok bool, err error) {
	var last []byte
	var failed error
	i := 0 // the first note above the key
	err = c.view.Versions(ids.Span{Start: r.start(), End: r.end()}, since, c.at, func(key []byte, v *storage.Version) bool {
		reads--
		older := bytes.Equal(key, last)
		if last = append(last[:0], key...); older || 0 < v.Create && v.Create <= since {
			return reads >= 0
		}
		for bytes.Compare(r.keys[i], key) <= 0 {
			i++
		}
		if !v.Tombstone {
			r.before[i]++
		}
		// The versions do not show whether the key was live: a restored history can delete an absent key.
		reads--
		failed = c.view.Keys(ids.Span{Start: key, End: ids.Next(key)}, since, func([]byte) bool {
			r.before[i]--
			return false
		})
		return reads >= 0 && failed == nil
	})
	err = cmp.Or(err, failed)
	return reads >= 0 && err == nil, err
}

// walk counts the keys of a span one by one.
func (c *Counter) walk(span ids.Span) (n int64, err error) {
	if span.Empty() {
		return 0, nil
	}
	var r run
	err = c.view.Keys(span, c.at, func(key []byte) bool {
		if n > 0 && n%int64(stepKeys.Get()) == 0 {
			if r.keys == nil {
				r.note(span.Start, 0)
			}
			r.note(key, n)
		}
		n++
		return true
	})
	if err == nil && r.keys != nil {
		r.note(span.End, n)
		c.found = append(c.found, r)
	}
	return n, err
}

// Keep notes what the counter has found. It may be called only if the view had all keys of the spans, and
// their history.
func (c *Counter) Keep() {
	if len(c.found) == 0 {
		return
	}
	s := c.counts
	s.mu.Lock()
	defer s.mu.Unlock()
	if c.forgotten != s.forgotten {
		return
	}
	n := s.revisions[c.at]
	if n == nil {
		if s.revisions == nil {
			s.revisions = map[ids.Revision]*notes{}
		}
		n = &notes{}
		s.revisions[c.at] = n
	}
	s.uses++
	n.used = s.uses
	s.bytes -= n.bytes
	for _, r := range c.found {
		n.add(r)
	}
	for n.bytes > bytesMax/2 && n.thin() {
	}
	s.bytes += n.bytes
	s.evict()
}

// evict drops the notes that were not used for the longest time, until the others fit.
func (c *Counts) evict() {
	for c.bytes > bytesMax || len(c.revisions) > revisionsMax {
		var oldest ids.Revision
		for rev, n := range c.revisions {
			if o := c.revisions[oldest]; o == nil || n.used < o.used {
				oldest = rev
			}
		}
		c.bytes -= c.revisions[oldest].bytes
		delete(c.revisions, oldest)
	}
}

// add adds a run, unless another reader has counted some of the same keys meanwhile. Runs that touch become
// one.
func (n *notes) add(r run) {
	i := sort.Search(len(n.runs), func(i int) bool { return bytes.Compare(n.runs[i].end(), r.start()) > 0 })
	if i < len(n.runs) && bytes.Compare(n.runs[i].start(), r.end()) < 0 {
		return
	}
	j := i
	if i > 0 && bytes.Equal(n.runs[i-1].end(), r.start()) {
		i--
		r = join(n.runs[i], r)
	}
	if j < len(n.runs) && bytes.Equal(r.end(), n.runs[j].start()) {
		r = join(r, n.runs[j])
		j++
	}
	n.runs = slices.Concat(n.runs[:i], []run{r}, n.runs[j:])
	n.measure()
}

func join(a, b run) run {
	all := run{slices.Concat(a.keys, b.keys[1:]), slices.Grow(slices.Clone(a.before), len(b.before)-1)}
	sum := a.before[len(a.before)-1]
	for _, n := range b.before[1:] {
		all.before = append(all.before, sum+n)
	}
	return all
}

// thin leaves out every other note between the start and the end of each run. It returns false if there are
// none.
func (n *notes) thin() bool {
	runs, thinner := make([]run, len(n.runs)), false
	for i, r := range n.runs {
		last := len(r.keys) - 1
		for j := range r.keys {
			if j%2 == 0 || j == last {
				runs[i].keys = append(runs[i].keys, r.keys[j])
				runs[i].before = append(runs[i].before, r.before[j])
			}
		}
		thinner = thinner || len(runs[i].keys) < len(r.keys)
	}
	n.runs = runs
	n.measure()
	return thinner
}

func (n *notes) measure() {
	n.bytes = 0
	for _, r := range n.runs {
		for _, k := range r.keys {
			n.bytes += len(k) + noteBytes
		}
	}
}

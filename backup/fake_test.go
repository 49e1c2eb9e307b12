package backup

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/backup/undecided"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
)

// world is a cluster in which anything may happen between any two calls: writes, transactions that are
// decided and not yet resolved, compactions, splits and merges. A range's replicas have applied different
// parts of its log.
type world struct {
	rng      *rand.Rand
	current  ids.Revision
	floor    ids.Revision
	all      []*version // everything that was ever committed, in the order of revisions
	ranges   []*fakeRange
	lastID   ids.RangeID
	holds    map[uint64]ids.Revision
	leases   map[int64]int64 // id to time to live
	calm     bool            // nothing happens any more
	problems int             // calls that were refused
}

type version struct {
	kvevent.Event
	index   uint64 // in the log of its range; 0: the range was born with it
	pending bool   // decided, but not in the range's log yet
	gone    bool   // removed by garbage collection
}

type fakeRange struct {
	desc    *ids.Descriptor
	index   uint64
	removed ids.Revision // the physical compaction floor
}

// lockedSource lets concurrent snapshots read a calm world, which still draws random numbers.
type lockedSource struct {
	sync.Mutex
	rand.Source
}

func (s *lockedSource) Uint64() uint64 {
	s.Lock()
	defer s.Unlock()
	return s.Source.Uint64()
}

func newWorld(seed uint64) *world {
	w := &world{
		rng: rand.New(&lockedSource{Source: rand.NewPCG(seed, 0)}), current: 1,
		holds: map[uint64]ids.Revision{}, leases: map[int64]int64{},
	}
	w.ranges = []*fakeRange{w.newRange(ids.UserSpace, 1)}
	return w
}

func (w *world) newRange(span ids.Span, index uint64) *fakeRange {
	w.lastID++
	return &fakeRange{desc: &ids.Descriptor{ID: w.lastID, Generation: 1, Span: span}, index: index}
}

const fakeKeys = 12

func fakeKey(i int) []byte { return ids.UserKey([]byte(fmt.Sprintf("%c", 'a'+i))) }

func (w *world) rangeOf(key []byte) *fakeRange {
	i := slices.IndexFunc(w.ranges, func(r *fakeRange) bool { return r.desc.Span.Contains(key) })
	return w.ranges[i]
}

// happen lets some things happen.
func (w *world) happen() {
	for range w.rng.IntN(8) {
		if w.calm {
			return
		}
		switch k := w.rng.IntN(20); {
		case k < 10:
			w.commit(1 + w.rng.IntN(3))
		case k < 12:
			for _, v := range w.all {
				if v.pending && w.rng.IntN(2) == 0 {
					w.resolve(v)
				}
			}
		case k == 12:
			w.floor = max(w.floor, w.current-ids.Revision(w.rng.IntN(10)))
		case k < 15:
			w.collect()
		case k == 15:
			w.current++ // skipped by a failover
		case k == 16:
			w.leases[1+w.rng.Int64N(5)] = 10
		case k == 17:
			w.revoke(1 + w.rng.Int64N(5))
		case k == 18:
			w.split(fakeKey(w.rng.IntN(fakeKeys)))
		default:
			w.merge()
		}
	}
}

// commit writes some keys at one revision. All but the first are resolved later.
func (w *world) commit(n int) {
	w.current++
	for i, k := range w.rng.Perm(fakeKeys)[:n] {
		last := w.newest(fakeKey(k))
		ev := kvevent.Event{Key: fakeKey(k), Rev: w.current, Op: uint32(i)}
		if live := last != nil && !last.Tombstone; live && w.rng.IntN(3) == 0 {
			ev.Tombstone = true
		} else {
			ev.Create, ev.Version, ev.Value = w.current, 1, fmt.Appendf(nil, "%d.%d", w.current, i)
			if live {
				ev.Create, ev.Version = last.Create, last.Version+1
			}
			if id := 1 + w.rng.Int64N(10); w.leases[id] > 0 {
				ev.Lease = id
			}
		}
		v := &version{Event: ev, pending: true}
		if last != nil && last.pending {
			w.resolve(last) // its lock made this one wait
		}
		if w.all = append(w.all, v); i == 0 {
			w.resolve(v)
		}
	}
}

func (w *world) newest(key []byte) *version {
	for _, v := range slices.Backward(w.all) {
		if bytes.Equal(v.Key, key) {
			return v
		}
	}
	return nil
}

func (w *world) resolve(v *version) {
	r := w.rangeOf(v.Key)
	r.index++
	v.index, v.pending = r.index, false
}

// revoke deletes the keys of a lease, and then its record.
func (w *world) revoke(id int64) {
	if w.leases[id] == 0 {
		return
	}
	w.current++
	for k := range fakeKeys {
		if last := w.newest(fakeKey(k)); last != nil && !last.Tombstone && last.Lease == id {
			if last.pending {
				w.resolve(last)
			}
			v := &version{Key: last.Key, Rev: w.current, Op: uint32(k), Tombstone: true}
			w.all = append(w.all, v)
			w.resolve(v)
		}
	}
	delete(w.leases, id)
}

// collect removes versions from a range, as a compaction and the holds allow it.
func (w *world) collect() {
	r := w.ranges[w.rng.IntN(len(w.ranges))]
	to := w.floor
	for _, h := range w.holds {
		to = min(to, h)
	}
	for _, v := range w.all {
		if v.pending && r.desc.Span.Contains(v.Key) {
			to = min(to, v.Rev-1)
		}
	}
	if to <= r.removed {
		return
	}
	r.removed = to
	kept := map[string]bool{}
	for _, v := range slices.Backward(w.all) {
		if v.Rev > to || !r.desc.Span.Contains(v.Key) {
			continue
		}
		v.gone = v.gone || kept[string(v.Key)] || v.Tombstone && v.Rev < to
		kept[string(v.Key)] = true
	}
}

func (w *world) split(key []byte) {
	i := slices.Index(w.ranges, w.rangeOf(key))
	r := w.ranges[i]
	if bytes.Equal(r.desc.Span.Start, key) {
		return
	}
	d := *r.desc
	d.Span.End, d.Generation = key, d.Generation+1
	right := w.newRange(ids.Span{Start: key, End: r.desc.Span.End}, uint64(w.rng.IntN(5)))
	right.removed = r.removed
	for _, v := range w.all {
		if right.desc.Span.Contains(v.Key) {
			v.index = 0
		}
	}
	r.desc, r.index = &d, r.index+1
	w.ranges = slices.Insert(w.ranges, i+1, right)
}

func (w *world) merge() {
	if len(w.ranges) == 1 {
		return
	}
	i := w.rng.IntN(len(w.ranges) - 1)
	left, right := w.ranges[i], w.ranges[i+1]
	for _, v := range w.all {
		if right.desc.Span.Contains(v.Key) {
			v.index = 0
		}
	}
	d := *left.desc
	d.Span.End, d.Generation = right.desc.Span.End, d.Generation+1
	left.desc, left.index, left.removed = &d, left.index+1, max(left.removed, right.removed)
	w.ranges = slices.Delete(w.ranges, i+1, i+2)
}

// find returns the range of a descriptor, unless it has changed or is away.
func (w *world) find(d *ids.Descriptor) (*fakeRange, error) {
	w.happen()
	i := slices.IndexFunc(w.ranges, func(r *fakeRange) bool { return r.desc == d })
	if i < 0 {
		w.problems++
		return nil, &ids.WrongRangeError{Range: d.ID}
	}
	if !w.calm && w.rng.IntN(10) == 0 {
		w.problems++
		if w.rng.IntN(2) == 0 {
			return nil, &ids.NotLeaderError{Range: d.ID}
		}
		return nil, &ids.UnavailableError{Range: d.ID, Reason: "no leader"}
	}
	return w.ranges[i], nil
}

// PutHold implements Cluster.
func (w *world) PutHold(_ context.Context, id uint64, _ time.Duration, _ string) (ids.Revision, error) {
	w.happen()
	if w.rng.IntN(10) == 0 {
		return 0, &ids.UnavailableError{Reason: "placement is away"}
	}
	if _, ok := w.holds[id]; !ok {
		w.holds[id] = max(w.floor, 1) // as the catalog does it
	}
	defer w.happen()
	return w.holds[id], nil
}

// EndHold implements Cluster.
func (w *world) EndHold(_ context.Context, id uint64) error {
	delete(w.holds, id)
	return nil
}

// Confirm implements Cluster.
func (w *world) Confirm(context.Context) (current, floor ids.Revision, err error) {
	w.happen()
	defer w.happen()
	if w.rng.IntN(10) == 0 {
		return 0, 0, &ids.UnavailableError{Reason: "the sequencer is away"}
	}
	return w.current, w.floor, nil
}

// Locate implements Cluster.
func (w *world) Locate(_ context.Context, span ids.Span) (out []*ids.Descriptor, err error) {
	w.happen()
	for _, r := range w.ranges {
		if !r.desc.Span.Intersect(span).Empty() {
			out = append(out, r.desc)
		}
	}
	return out, nil
}

// Resolved implements Cluster.
func (w *world) Resolved(_ context.Context, d *ids.Descriptor, at ids.Revision) (uint64, error) {
	r, err := w.find(d)
	if err != nil {
		return 0, err
	}
	var stuck []byte
	for _, v := range w.all {
		switch {
		case !v.pending || v.Rev > at || !d.Span.Contains(v.Key):
		case stuck == nil && w.rng.IntN(2) == 0:
			stuck = v.Key
		default:
			w.resolve(v)
		}
	}
	if stuck != nil {
		return 0, &undecided.Error{Span: ids.Span{Start: stuck, End: ids.Next(stuck)}, Index: r.index}
	}
	return r.index, nil
}

// History implements Cluster. The replica that answers has applied the index, and perhaps no more.
func (w *world) History(
	_ context.Context, d *ids.Descriptor, span ids.Span, floor, to ids.Revision, index uint64,
	fn func(*kvevent.Event) bool,
) error {
	r, err := w.find(d)
	switch {
	case err != nil:
		return err
	case !d.Span.Covers(span):
		return &ids.WrongRangeError{Range: d.ID}
	case r.removed > floor:
		return &kvevent.CompactedError{Range: d.ID, Floor: r.removed}
	}
	applied := index + w.rng.Uint64N(r.index-min(index, r.index)+1)
	list := slices.Clone(w.all)
	slices.SortStableFunc(list, func(a, b *version) int { return bytes.Compare(a.Key, b.Key) })
	breaks := !w.calm && w.rng.IntN(3) == 0
	for i := 0; i < len(list); {
		end := i + 1
		for end < len(list) && bytes.Equal(list[end].Key, list[i].Key) {
			end++
		}
		for _, v := range slices.Backward(list[i:end]) { // newest first
			if v.gone || v.pending || v.index > applied || v.Rev > to || !span.Contains(v.Key) {
				continue
			}
			if breaks && w.rng.IntN(6) == 0 {
				w.problems++
				return &ids.UnavailableError{Range: d.ID, Reason: "the node died"}
			}
			if v.Rev < floor && v.Tombstone {
				break
			}
			if ev := v.Event; !fn(&ev) {
				return nil
			}
			if v.Rev <= floor {
				break
			}
		}
		i = end
	}
	return nil
}

func (w *world) listLeases(context.Context) (out []etcdfile.Lease, err error) {
	w.happen()
	for id, ttl := range w.leases {
		out = append(out, etcdfile.Lease{ID: id, TTL: ttl})
	}
	return out, nil
}

package quota

import (
	"bytes"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// Table is a node's view of the quotas: which are exhausted, and what share of the rates its own clients may use.
// Without quotas, each check costs one atomic load. A nil Table has no quotas.
type Table struct {
	view atomic.Pointer[view] // nil: there are no quotas
	mu   sync.Mutex           // held by Update
	told atomic.Bool          // Update has been called
}

// view is a snapshot of a Table as of one Update. It is immutable, except for each entry's bucket and watchers.
type view struct {
	entries  []*entry // in the order of prefixes; users come last
	prefixes Index    // maps a key to the indexes in entries of its prefixes
	users    map[string]*entry
	full     []Full
	measured []Measured // in the order of their spans' starts
	ancestry Index      // maps a key to the indexes in measured of its prefixes
	nearly   map[string]bool
}

// entry is one quota. Its bucket and its watchers are shared by all views.
type entry struct {
	Quota
	state     *pontoonpb.QuotaState
	bucket    *bucket
	watchers  *atomic.Int64 // on this node: the last count, plus those created since
	elsewhere int64
}

// Measured is a quota on bytes or keys, whose usage range leaders must measure.
type Measured struct {
	Setting     string
	Span        ids.Span // of addressed keys
	Bytes, Keys bool     // which of them is limited
}

// Update replaces the quotas with the states that the placement leader sent.
func (t *Table) Update(states []*pontoonpb.QuotaState) {
	if t == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	defer t.told.Store(true)
	old := map[string]*entry{}
	if v := t.view.Load(); v != nil {
		for _, e := range v.entries {
			old[e.Setting()] = e
		}
	}
	v := &view{users: map[string]*entry{}, nearly: map[string]bool{}}
	for _, s := range states {
		if q, ok, err := Parse(s.GetQuota(), s.GetLimits()); ok && err == nil {
			v.entries = append(v.entries, newEntry(&q, s, old[q.Setting()]))
		}
	}
	if len(v.entries) == 0 {
		t.view.Store(nil)
		return
	}
	slices.SortFunc(v.entries, func(a, b *entry) int {
		if (a.User == "") != (b.User == "") {
			return len(a.User) - len(b.User)
		}
		return bytes.Compare([]byte(a.Prefix), []byte(b.Prefix))
	})
	var prefixes, measured []string
	for _, e := range v.entries {
		if e.User != "" {
			v.users[e.User] = e
			continue
		}
		prefixes = append(prefixes, e.Prefix)
		span := e.Span()
		if e.Measured() {
			measured = append(measured, e.Prefix)
			v.measured = append(v.measured, Measured{e.Setting(), span, e.Bytes > 0, e.Keys > 0})
			v.nearly[e.Setting()] = e.Bytes > 0 && float64(e.state.GetBytes()) > nearly*float64(e.Bytes)
		}
		if l := Level(e.state.GetFull()); l > HasSpace {
			v.full = append(v.full, Full{span, l})
		}
	}
	v.prefixes, v.ancestry = NewIndex(prefixes), NewIndex(measured)
	t.view.Store(v)
}

// newEntry returns the entry of a quota. It keeps the token bucket and the watcher count of old, if that is not nil.
func newEntry(q *Quota, s *pontoonpb.QuotaState, old *entry) *entry {
	now := time.Now()
	e := &entry{Quota: *q, state: s, elsewhere: s.GetWatchersElsewhere()}
	if old != nil {
		e.bucket, e.watchers = old.bucket, old.watchers
	} else {
		e.bucket, e.watchers = &bucket{tokens: 1, at: now, since: now}, &atomic.Int64{}
	}
	e.bucket.setRate(now, s.GetWriteShare())
	return e
}

func (t *Table) load() *view {
	if t == nil {
		return nil
	}
	return t.view.Load()
}

// Told reports whether the node has received the quotas since it started.
func (t *Table) Told() bool { return t == nil || t.told.Load() }

// Any reports whether there are quotas.
func (t *Table) Any() bool { return t.load() != nil }

// Full returns the prefixes in a span of addressed keys that have used up their quota.
func (t *Table) Full(span ids.Span) (full []Full) {
	v := t.load()
	if v == nil {
		return nil
	}
	for _, f := range v.full {
		if f.Span.Overlaps(span) {
			full = append(full, f)
		}
	}
	return full
}

// Measured returns the byte and key quotas that overlap a range's span.
func (t *Table) Measured(span ids.Span) (in []Measured) {
	v := t.load()
	if v == nil || len(v.measured) == 0 || !ids.UserSpace.Covers(span) {
		return nil
	}
	v.ancestry.Each(ids.EtcdKey(span.Start), func(i int) { in = append(in, v.measured[i]) })
	from, found := slices.BinarySearchFunc(v.measured, span.Start, func(m Measured, k []byte) int {
		return bytes.Compare(m.Span.Start, k)
	})
	if found {
		from++ // a prefix equal to the start was added above
	}
	for _, m := range v.measured[from:] {
		if bytes.Compare(m.Span.Start, span.End) >= 0 {
			break
		}
		in = append(in, m)
	}
	return in
}

// NearlyUsed reports whether a quota's bytes are so close to its limit that it matters whether compacted history has
// been collected yet.
func (t *Table) NearlyUsed(setting string) bool {
	v := t.load()
	return v != nil && v.nearly[setting]
}

// nearly is the fraction of a quota above which NearlyUsed is true.
const nearly = 0.8

// Write is what one request writes: a key for each put and each delete.
type Write struct {
	Keys [][]byte      // as the client sent them, without the keyspace byte
	User func() string // called only if users have quotas
}

// share is what a request takes from the bucket of one quota.
type share struct {
	b *bucket
	n int
}

// shares returns the tokens that a request needs from each write rate limit that covers it.
func (v *view) shares(w Write) (all []share) {
	add := func(e *entry, n int) {
		if e == nil || e.Writes == 0 {
			return
		}
		if i := slices.IndexFunc(all, func(s share) bool { return s.b == e.bucket }); i >= 0 {
			all[i].n += n
		} else {
			all = append(all, share{e.bucket, n})
		}
	}
	for _, key := range w.Keys {
		v.prefixes.Each(key, func(i int) { add(v.entries[i], 1) })
	}
	if len(v.users) > 0 && len(w.Keys) > 0 {
		add(v.users[w.User()], len(w.Keys))
	}
	return all
}

// AdmitWrite waits, for at most a second, until the rate limits of a request's keys and user allow it. It returns
// etcd's "too many requests" or the context's error.
func (t *Table) AdmitWrite(ctx context.Context, w Write) error {
	v := t.load()
	if v == nil {
		return nil
	}
	shares, longest, now := v.shares(w), time.Duration(0), time.Now()
	giveBack := func(taken []share) {
		for _, s := range taken {
			s.b.giveBack(s.n)
		}
	}
	for i, s := range shares {
		wait, ok := s.b.take(now, s.n)
		if !ok {
			giveBack(shares[:i])
			return rpctypes.ErrGRPCRequestTooManyRequests
		}
		longest = max(longest, wait)
	}
	if longest > 0 && !clock.Sleep(ctx, longest) {
		giveBack(shares)
		return ctx.Err()
	}
	return nil
}

// AdmitWriteNow admits a request if it need not wait. Otherwise it consumes nothing, and the caller must use
// AdmitWrite.
func (t *Table) AdmitWriteNow(w Write) bool {
	v := t.load()
	if v == nil {
		return true
	}
	shares := v.shares(w)
	for i, s := range shares {
		if !s.b.takeNow(time.Now(), s.n) {
			for _, taken := range shares[:i] {
				taken.b.undo(taken.n)
			}
			return false
		}
	}
	return true
}

// AdmitWatch counts a new watcher of an etcd key, or the first key of its range. If a quota does not allow
// it, the error is etcd's "too many requests".
func (t *Table) AdmitWatch(key []byte, user func() string) error {
	counted := t.watched(key, user)
	for i, e := range counted {
		if e.watchers.Add(1)+e.elsewhere <= e.Watchers {
			continue
		}
		for _, e := range counted[:i+1] {
			e.watchers.Add(-1)
		}
		return rpctypes.ErrGRPCRequestTooManyRequests
	}
	return nil
}

// watched returns the quotas that limit the watchers of a key.
func (t *Table) watched(key []byte, user func() string) (in []*entry) {
	v := t.load()
	if v == nil {
		return nil
	}
	v.prefixes.Each(key, func(i int) {
		if v.entries[i].Watchers > 0 {
			in = append(in, v.entries[i])
		}
	})
	if len(v.users) > 0 {
		if e := v.users[user()]; e != nil && e.Watchers > 0 {
			in = append(in, e)
		}
	}
	return in
}

// CountWatchers recounts the node's watchers. each must call count once per watcher, with the arguments that
// AdmitWatch got for it.
func (t *Table) CountWatchers(each func(count func(key []byte, user func() string))) {
	v := t.load()
	if v == nil || !slices.ContainsFunc(v.entries, func(e *entry) bool { return e.Watchers > 0 }) {
		return
	}
	n := map[*atomic.Int64]int64{}
	each(func(key []byte, user func() string) {
		for _, e := range t.watched(key, user) {
			n[e.watchers]++
		}
	})
	for _, e := range v.entries {
		e.watchers.Store(n[e.watchers])
	}
}

// Demand returns this node's use of each quota, for its report to the placement leader. Call it once per report.
func (t *Table) Demand() (out []*pontoonpb.QuotaDemand) {
	v := t.load()
	if v == nil {
		return nil
	}
	now := time.Now()
	for _, e := range v.entries {
		out = append(out, &pontoonpb.QuotaDemand{
			Quota: e.state.GetQuota(), Writes: e.bucket.demand(now), Watchers: e.watchers.Load(),
			Full: e.state.GetFull(),
		})
	}
	return out
}

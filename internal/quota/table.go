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

// Table is what a node knows of the quotas: what is used up, and what its own clients may take. Without
// quotas each question costs one atomic load. A nil Table has no quotas.
type Table struct {
	view atomic.Pointer[view] // nil: there are no quotas
	mu   sync.Mutex           // held by Update
	told atomic.Bool          // there was an Update
}

// view is a Table as of one Update. Only the parts of an entry that its comment names change.
type view struct {
	entries  []*entry // in the order of prefixes; users come last
	prefixes Index    // the positions in entries
	users    map[string]*entry
	full     []Full
	measured []Measured // in the order of their spans' starts
	ancestry Index      // the positions in measured
	nearly   map[string]bool
}

// entry is one quota. Its bucket and its watchers are shared by all views.
type entry struct {
	Quota
	state     *pontoonpb.QuotaState
	bucket    *bucket
	watchers  *atomic.Int64 // on this node: as counted last, and those created since
	elsewhere int64
}

// Measured is a quota whose use the leaders of ranges have to know.
type Measured struct {
	Setting     string
	Span        ids.Span // of addressed keys
	Bytes, Keys bool     // which of them is limited
}

// Update takes over what the placement leader says.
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

// newEntry returns the entry of a quota. It keeps what the node has counted in an older one, if there is one.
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

// Told reports whether the node knows which quotas there are. A node that has just started does not.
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

// Measured returns the quotas whose use a range with a span has to know.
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
		from++ // it is its own ancestor
	}
	for _, m := range v.measured[from:] {
		if bytes.Compare(m.Span.Start, span.End) >= 0 {
			break
		}
		in = append(in, m)
	}
	return in
}

// NearlyUsed reports whether the bytes of a quota are so close to its limit that it matters whether history
// has gone.
func (t *Table) NearlyUsed(setting string) bool {
	v := t.load()
	return v != nil && v.nearly[setting]
}

// nearly is the share of a quota from which on NearlyUsed says so.
const nearly = 0.8

// Write is what one request writes: a key for each put and each delete.
type Write struct {
	Keys [][]byte      // of etcd
	User func() string // called only if users have quotas
}

// share is what a request takes from the bucket of one quota.
type share struct {
	b *bucket
	n int
}

// shares returns a share for each limit on writes that covers a request.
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

// AdmitWrite waits until the quotas of a request's keys and of its user let it pass, for a second at most.
// The error is etcd's "too many requests", or the context's.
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

// AdmitWriteNow admits a request if it need not wait. Otherwise it counts nothing, and AdmitWrite has to decide.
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

// CountWatchers counts the node's watchers anew. each calls its argument for each watcher, as AdmitWatch was
// called for it.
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

// Demand returns what the node reports. It is called once for each report.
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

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
	// TenantHistory returns the start and the floor of the tenant that has an etcd key, or 0. It is set before use, and may be nil.
	TenantHistory func(key []byte) (start, floor ids.Revision)

	view atomic.Pointer[view] // nil: there are no quotas
	mu   sync.Mutex           // held by Update
	told atomic.Bool          // Update has been called

	newlyLimited atomic.Bool // since the last call of Demand

	connections connections
}

// view is a snapshot of a Table as of one Update. It is immutable, except for the usage of its entries.
type view struct {
	digest   uint64   // of the quotas and their limits
	entries  []*entry // in the order of prefixes; users come last
	prefixes Index    // maps a key to the indexes in entries of its prefixes
	users    map[string]*entry
	settings map[string]*entry
	full     []Full     // flattened
	measured []Measured // the prefixes, in the order of entries
	reads    bool       // some quota limits reads
	leases   leaseCounts
}

// entry is one quota.
type entry struct {
	Quota
	setting string
	*usage
}

// usage is the part of an entry that all views share.
type usage struct {
	state         atomic.Pointer[pontoonpb.QuotaState] // may be nil if it is idle
	reads, writes bucket
	watchers      atomic.Int64 // on this node: the last count, plus those created since
}

// Measured is a prefix quota, whose bytes and keys range leaders must measure.
type Measured struct {
	Setting string
	Span    ids.Span // of addressed keys
}

// Digest returns the value for NodeReport.QuotaDigest.
func (t *Table) Digest() uint64 {
	if v := t.load(); v != nil {
		return v.digest
	}
	return 0
}

// Idle reports whether nodes need not hear of a quota's state.
func (q *Quota) Idle(s *pontoonpb.QuotaState) bool {
	return s.Writes == 0 && s.Reads == 0 && s.Watchers == 0 && s.Connections == 0 && s.Full == 0 &&
		(s.Leases == 0 || len(s.RangeLeases) == 0) && !q.nearlyUsed(s)
}

// Update takes the placement leader's reply to a report that had the current Digest.
func (t *Table) Update(reply *pontoonpb.PlacementReply) {
	if t == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	defer t.told.Store(true)
	var v view
	if old := t.view.Load(); old != nil {
		v = *old
	}
	if v.digest != reply.QuotaDigest {
		v = newView(reply, v.settings)
	}
	if len(v.entries) == 0 {
		t.view.Store(nil)
		return
	}
	states := make(map[string]*pontoonpb.QuotaState, len(reply.Quotas))
	for _, s := range reply.Quotas {
		states[s.GetQuota()] = s
	}
	var full []Full
	now, nodes := time.Now(), float64(max(reply.QuotaNodes, 1))
	for _, e := range v.entries {
		s, reads, writes := states[e.setting], float64(e.Reads)/nodes, float64(e.Writes)/nodes
		if e.state.Store(s); s != nil {
			reads, writes = s.ReadShare, s.WriteShare
		}
		e.reads.setRate(now, reads)
		e.writes.setRate(now, writes)
		if l := Level(s.GetFull()); l > HasSpace && e.User == "" {
			full = append(full, Full{e.Span(), l})
		}
	}
	v.full = Flatten(full)
	v.leases = leaseCounts{reply.LeaseRanges, states}
	t.view.Store(&v)
}

// newView indexes the quotas of a reply that lists them all. Those that are in old keep their usage.
func newView(reply *pontoonpb.PlacementReply, old map[string]*entry) view {
	v, now := view{digest: reply.QuotaDigest, users: map[string]*entry{}, settings: map[string]*entry{}}, time.Now()
	for _, s := range reply.Quotas {
		q, ok, _ := Parse(s.GetQuota(), s.GetLimits())
		if !ok {
			continue
		}
		e := &entry{Quota: q, setting: s.GetQuota()}
		if was := old[e.setting]; was != nil {
			e.usage = was.usage
		} else {
			e.usage = &usage{reads: bucket{tokens: 1, at: now, since: now}, writes: bucket{tokens: 1, at: now, since: now}}
		}
		v.entries, v.settings[e.setting], v.reads = append(v.entries, e), e, v.reads || q.Reads > 0
	}
	slices.SortFunc(v.entries, func(a, b *entry) int {
		if (a.User == "") != (b.User == "") {
			return len(a.User) - len(b.User)
		}
		return bytes.Compare([]byte(a.Prefix), []byte(b.Prefix))
	})
	var prefixes []string
	for _, e := range v.entries {
		if e.User != "" {
			v.users[e.User] = e
			continue
		}
		prefixes = append(prefixes, e.Prefix)
		v.measured = append(v.measured, Measured{e.setting, e.Span()})
	}
	v.prefixes = NewIndex(prefixes)
	return v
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

// LimitsReads reports whether any quota limits reads.
func (t *Table) LimitsReads() bool {
	v := t.load()
	return v != nil && v.reads
}

// Full returns the prefixes in a span of addressed keys that have used up their quota, flattened. It must not be modified.
func (t *Table) Full(span ids.Span) []Full {
	v := t.load()
	if v == nil {
		return nil
	}
	return Within(v.full, span)
}

// Measured returns the prefix quotas that overlap a range's span.
func (t *Table) Measured(span ids.Span) (in []Measured) {
	v := t.load()
	if v == nil || len(v.measured) == 0 || !ids.UserSpace.Covers(span) {
		return nil
	}
	v.prefixes.Each(ids.EtcdKey(span.Start), func(i int) { in = append(in, v.measured[i]) })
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
	if v == nil {
		return false
	}
	e := v.settings[setting]
	return e != nil && e.nearlyUsed(e.state.Load())
}

func (q *Quota) nearlyUsed(s *pontoonpb.QuotaState) bool {
	return q.Bytes > 0 && float64(s.GetBytes()) > nearly*float64(q.Bytes)
}

// nearly is the fraction of a quota above which NearlyUsed is true.
const nearly = 0.8

// Request has a key for each operation of a request.
type Request struct {
	Reads, Writes [][]byte      // as the client sent them, without the keyspace byte
	User          func() string // called only if users have quotas
}

// share is what a request takes from the bucket of one quota.
type share struct {
	b *bucket
	n int
}

// shares returns the tokens that a request needs from each rate limit that covers it.
func (v *view) shares(r Request) (all []share) {
	add := func(b *bucket, limit int64, n int) {
		if limit == 0 || n == 0 {
			return
		}
		if i := slices.IndexFunc(all, func(s share) bool { return s.b == b }); i >= 0 {
			all[i].n += n
		} else {
			all = append(all, share{b, n})
		}
	}
	for _, key := range r.Reads {
		v.prefixes.Each(key, func(i int) { add(&v.entries[i].reads, v.entries[i].Reads, 1) })
	}
	for _, key := range r.Writes {
		v.prefixes.Each(key, func(i int) { add(&v.entries[i].writes, v.entries[i].Writes, 1) })
	}
	if len(v.users) > 0 {
		if e := v.users[r.User()]; e != nil {
			add(&e.reads, e.Reads, len(r.Reads))
			add(&e.writes, e.Writes, len(r.Writes))
		}
	}
	return all
}

// Admit waits, for at most a second, until the rate limits of a request's keys and user allow it. It returns
// etcd's "too many requests" or the context's error.
func (t *Table) Admit(ctx context.Context, r Request) error {
	v := t.load()
	if v == nil {
		return nil
	}
	shares, longest, now := v.shares(r), time.Duration(0), time.Now()
	giveBack := func(taken []share) {
		for _, s := range taken {
			s.b.giveBack(s.n)
		}
	}
	for i, s := range shares {
		wait, ok := s.b.take(now, s.n)
		if (wait > 0 || !ok) && s.b.noteLimited(now) {
			t.newlyLimited.Store(true)
		}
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

// AdmitNow admits a request if it need not wait. Otherwise it consumes nothing, and the caller must use
// Admit.
func (t *Table) AdmitNow(r Request) bool {
	v := t.load()
	if v == nil {
		return true
	}
	shares := v.shares(r)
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
		if e.watchers.Add(1)+e.state.Load().GetWatchersElsewhere() <= e.Watchers {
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
	n := map[*usage]int64{}
	each(func(key []byte, user func() string) {
		for _, e := range t.watched(key, user) {
			n[e.usage]++
		}
	})
	for _, e := range v.entries {
		e.watchers.Store(n[e.usage])
	}
}

// NewlyLimited reports whether this node's share of a rate has begun to limit its clients, so that it should report early.
func (t *Table) NewlyLimited() bool { return t.Any() && t.newlyLimited.Load() }

// Demand returns this node's use of the quotas, without unused ones, for its report to the placement leader.
// Call it once per report.
func (t *Table) Demand() (out []*pontoonpb.QuotaDemand) {
	v := t.load()
	if v == nil {
		return nil
	}
	t.newlyLimited.Store(false)
	now, connections := time.Now(), t.Connections()
	for _, e := range v.entries {
		reads, readsLimited := e.reads.demand(now)
		writes, writesLimited := e.writes.demand(now)
		watchers, full := e.watchers.Load(), e.state.Load().GetFull()
		var open int64
		if e.Connections > 0 {
			open = connections[e.User]
		}
		if reads > 0 || writes > 0 || watchers > 0 || open > 0 || full > 0 {
			out = append(out, &pontoonpb.QuotaDemand{
				Quota: e.setting, Reads: reads, Writes: writes, Watchers: watchers, Connections: open, Full: full,
				ReadsLimited: readsLimited, WritesLimited: writesLimited,
			})
		}
	}
	return out
}

package control

import (
	"bytes"
	"cmp"
	"fmt"
	"hash/fnv"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
)

const (
	// quotaEvery is how often the use of quotas is added up.
	quotaEvery = time.Second
	// A prefix that has used up its quota takes new keys again at quotaRelief of it. So it does not change to
	// and fro at the limit.
	quotaRelief = 0.95
	// quotaSlack is how far changes of existing keys may exceed the bytes. Kubernetes changes an object
	// before it deletes it.
	quotaSlack = 1.1
)

// quotas is what the placement leader knows of quotas. It is kept in memory only. What is used up is learnt
// from the nodes after a change of the leader.
type quotas struct {
	version uint64 // of the settings that list is from
	users   uint64 // of the auth state that list is from, which has the tenants
	list    []listedQuota
	digest  uint64                                  // of list; never 0
	idKey   string                                  // changes when the IDs of all quotas do
	states  map[string]*pontoonpb.QuotaState        // by setting
	added   time.Duration                           // when the states were added up
	summed  map[ids.NodeID][]*pontoonpb.QuotaDemand // what they include

	leaseRanges [][]byte // the start keys of the ranges in QuotaState.RangeLeases
}

// listedQuota is a quota, with what is too costly to derive every second.
type listedQuota struct {
	quota.Quota
	name  string // of its setting
	value []byte
	span  ids.Span
	// implicit is set if there is no such setting, and the quota only makes the nodes measure a tenant. It is never full.
	implicit bool
}

// follow reads the settings and the tenants, if they have changed. It returns the settings that cannot be read.
func (q *quotas) follow(k *catalog.Catalog) (bad []error) {
	if q.states != nil && q.version == k.SettingsVersion() && q.users == k.Auth().Version() {
		return nil
	}
	old := q.states
	q.version, q.list, q.states, q.added = k.SettingsVersion(), nil, map[string]*pontoonpb.QuotaState{}, 0
	q.users = k.Auth().Version()
	all, digest := k.Settings(), fnv.New64a()
	add := func(l listedQuota) {
		if len(q.list) == quota.Max {
			return
		}
		q.list = append(q.list, l)
		fmt.Fprintf(digest, "%q%q", l.name, l.value)
		if s := old[l.name]; s != nil && string(s.Limits) == string(l.value) {
			q.states[l.name] = s
		}
	}
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if set, ok, err := quota.Parse(name, all[name]); err != nil {
			bad = append(bad, err)
		} else if ok {
			add(listedQuota{Quota: set, name: name, value: all[name], span: set.Span()})
		}
	}
	for _, t := range k.Auth().Tenants() {
		// Nodes ignore a quota without a limit.
		set := quota.Quota{Prefix: string(t.Prefix), Keys: math.MaxInt64}
		if len(all[set.Setting()]) == 0 && set.Check() == nil {
			add(listedQuota{Quota: set, name: set.Setting(), value: set.Value(), span: set.Span(), implicit: true})
		}
	}
	q.digest = digest.Sum64() | 1
	return bad
}

// quotaStates returns the quotas and what is used of them. listening says that not all nodes have reported to
// this leader yet.
func (s *reports) quotaStates(
	now time.Duration,
	k *catalog.Catalog,
	listening bool,
	log *zap.Logger,
) []*pontoonpb.QuotaState {
	s.mu.Lock()
	defer s.mu.Unlock()
	q := &s.quotas
	for _, err := range q.follow(k) {
		log.Warn("ignoring an invalid quota", zap.Error(err))
	}
	if len(q.list) == 0 {
		return nil
	}
	if q.added == 0 || now-q.added >= quotaEvery {
		q.added = max(now, 1)
		s.addUpLocked(now, k, listening)
	}
	out := make([]*pontoonpb.QuotaState, 0, len(q.list))
	for i := range q.list {
		out = append(out, q.states[q.list[i].name])
	}
	return out
}

// addUpLocked adds up what the ranges and the nodes have reported.
func (s *reports) addUpLocked(now time.Duration, k *catalog.Catalog, listening bool) {
	q := &s.quotas
	sums := make(map[string]*pontoonpb.QuotaState, len(q.list))
	idKey := k.Auth().Pseudonym("")
	for _, l := range q.list {
		id := q.states[l.name].GetId()
		if id == "" || idKey != q.idKey {
			id = k.Auth().Pseudonym(l.name)
		}
		sums[l.name] = &pontoonpb.QuotaState{Quota: l.name, Id: id, Limits: l.value, Counting: listening}
	}
	q.idKey = idKey
	counted, inherited := map[string]bool{}, map[string]bool{}
	var leaseRanges []*ids.Descriptor
	for id, r := range s.ranges {
		d := k.Range(id)
		if d == nil {
			continue // it was merged
		}
		// A range that has changed since may have given keys to another one, which reports them, too.
		if r.report.GetQuotasUnknown() || uint64(d.Generation) > r.report.GetGeneration() {
			for i := range q.list {
				if l := &q.list[i]; l.Measured() && l.span.Overlaps(d.Span) || !l.Measured() && d.Span.Overlaps(ids.LeaseSpan) {
					sums[l.name].Counting = true
				}
			}
			continue
		}
		if d.Span.Overlaps(ids.LeaseSpan) {
			leaseRanges = append(leaseRanges, d)
		}
		for _, u := range r.report.GetQuotas() {
			if sum := sums[u.GetQuota()]; sum != nil && ofPredecessor(k, u) {
				sum.Counting, inherited[u.GetQuota()] = true, true
			} else if sum != nil {
				counted[u.GetQuota()] = true
				sum.Bytes += u.GetBytes()
				sum.Keys += u.GetKeys()
			}
		}
	}
	s.addUpLeasesLocked(leaseRanges, sums)
	told := map[string]uint32{} // what nodes were told by the last leader
	q.summed = map[ids.NodeID][]*pontoonpb.QuotaDemand{}
	for id, n := range s.nodes {
		if now-n.heard < silentAfter {
			q.summed[id] = n.report.GetQuotas()
		}
		for _, d := range n.report.GetQuotas() {
			told[d.GetQuota()] = max(told[d.GetQuota()], d.GetFull())
			if sum := sums[d.GetQuota()]; sum != nil && now-n.heard < silentAfter {
				sum.Writes += d.GetWrites()
				sum.Watchers += d.GetWatchers()
				sum.Reads += d.GetReads()
				sum.Connections += d.GetConnections()
			}
		}
	}
	for i := range q.list {
		name := q.list[i].name
		sum := sums[name]
		if q.list[i].Measured() && !counted[name] { // the quota is newer than all reports
			sum.Counting = true
		}
		if !q.list[i].implicit {
			sum.Full = uint32(levelOf(&q.list[i].Quota, lastLevel(q.states[name], told[name], inherited[name]), sum))
		}
		q.states[name] = sum
	}
}

// lastLevel returns the level of a quota's last state, or else the one that the nodes were told. A successor inherits neither.
func lastLevel(was *pontoonpb.QuotaState, told uint32, inherited bool) quota.Level {
	switch {
	case inherited:
		return quota.HasSpace
	case was != nil:
		return quota.Level(was.GetFull())
	}
	return quota.Level(told)
}

// ofPredecessor reports whether a node has measured a tenant's prefix before it knew of that tenant.
func ofPredecessor(k *catalog.Catalog, u *pontoonpb.QuotaUse) bool {
	t := k.Auth().Tenant([]byte(quota.PrefixOf(u.GetQuota())))
	return u.GetTenantStart() != 0 && max(u.GetTenantStart(), 0) < t.GetCreated()
}

// addUpLeasesLocked adds up the reports of lease ranges. If there are several, each needs the counts of the others.
func (s *reports) addUpLeasesLocked(ranges []*ids.Descriptor, sums map[string]*pontoonpb.QuotaState) {
	q := &s.quotas
	for i := range q.list {
		if l := &q.list[i]; l.Leases > 0 && len(ranges) > 1 {
			sums[l.name].RangeLeases = make([]int64, len(ranges))
		}
	}
	slices.SortFunc(ranges, func(a, b *ids.Descriptor) int { return bytes.Compare(a.Span.Start, b.Span.Start) })
	q.leaseRanges = nil
	for i, d := range ranges {
		q.leaseRanges = append(q.leaseRanges, d.Span.Start)
		for _, u := range s.ranges[d.ID].report.GetQuotas() {
			if sum := sums[u.GetQuota()]; sum != nil {
				if sum.Leases += int64(u.GetLeases()); sum.RangeLeases != nil {
					sum.RangeLeases[i] = int64(u.GetLeases())
				}
			}
		}
	}
}

// levelOf returns how far a quota is used up, if it was so far before. While some ranges are not counted, the
// sum is too small, and nothing ends.
func levelOf(q *quota.Quota, was quota.Level, use *pontoonpb.QuotaState) quota.Level {
	bytes, keys := share(float64(use.GetBytes()), q.Bytes), share(float64(use.GetKeys()), q.Keys)
	reaches := func(l quota.Level, used, limit float64) bool {
		return used >= limit || was >= l && (use.GetCounting() || used > quotaRelief*limit)
	}
	switch {
	case reaches(quota.NoChanges, bytes, quotaSlack):
		return quota.NoChanges
	case reaches(quota.NoNewKeys, max(bytes, keys), 1):
		return quota.NoNewKeys
	}
	return quota.HasSpace
}

// share returns how much of a limit is used; 0 if there is no limit.
func share(used float64, limit int64) float64 {
	if limit == 0 {
		return 0
	}
	return used / float64(limit)
}

// usedRatio returns how much is used of the limit of a quota that is used most.
func usedRatio(q *quota.Quota, s *pontoonpb.QuotaState) float64 {
	return max(share(float64(s.GetBytes()), q.Bytes), share(float64(s.GetKeys()), q.Keys),
		share(s.GetWrites(), q.Writes), share(float64(s.GetWatchers()), q.Watchers),
		share(s.GetReads(), q.Reads), share(float64(s.GetConnections()), q.Connections), share(float64(s.GetLeases()), q.Leases))
}

// shareQuotas adds the states to the reply to a report, with what the node may take of them: its part of the rates, by
// what its clients ask, and how many watchers and connections the others have.
func (s *reports) shareQuotas(r *pontoonpb.NodeReport, now time.Duration, states []*pontoonpb.QuotaState, reply *pontoonpb.PlacementReply) {
	s.mu.Lock()
	defer s.mu.Unlock()
	live := 0
	for _, n := range s.nodes {
		if now-n.heard < silentAfter {
			live++
		}
	}
	own := byQuota(s.quotas.summed[ids.NodeID(r.GetNode())])
	live = max(live, 1)
	reply.QuotaDigest, reply.LeaseRanges = s.quotas.digest, s.quotas.leaseRanges
	reply.QuotaNodes = uint32(live)
	latest, rivals := byQuota(r.GetQuotas()), s.rivalsLocked(now, r)
	known := r.GetQuotaDigest() == reply.QuotaDigest
	for i := range s.quotas.list {
		q, st := &s.quotas.list[i], states[i]
		if known && q.Idle(st) && latest[q.name] == nil {
			continue
		}
		d := own[q.name]
		shareOf := func(limit int64, sum float64, kind rateKind) float64 {
			asked, limited := kind(latest[q.name])
			if limited {
				return borrowedShare(float64(limit), asked, rivals[q.name], kind)
			}
			summed, _ := kind(d)
			return rateShare(float64(limit), asked, sum-summed+asked, live)
		}
		out := &pontoonpb.QuotaState{
			Quota: st.Quota, Bytes: st.Bytes, Full: st.Full, RangeLeases: st.RangeLeases,
			WriteShare:           shareOf(q.Writes, st.Writes, writeRate),
			ReadShare:            shareOf(q.Reads, st.Reads, readRate),
			WatchersElsewhere:    max(st.Watchers-d.GetWatchers(), 0),
			ConnectionsElsewhere: max(st.Connections-d.GetConnections(), 0),
		}
		if !known {
			out.Limits = st.Limits
		}
		reply.Quotas = append(reply.Quotas, out)
	}
}

// quotaSample is what metrics show of a quota.
type quotaSample struct {
	quota.Quota
	state *pontoonpb.QuotaState
}

// quotaUse returns the quotas with their usage. Only the placement leader knows that.
func (s *reports) quotaUse() (out []quotaSample) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range s.quotas.list {
		q := &s.quotas.list[i]
		if st := s.quotas.states[q.name]; st != nil && !q.implicit {
			out = append(out, quotaSample{q.Quota, st})
		}
	}
	return out
}

// full returns the IDs of the quotas that reject new keys or leases.
func (q *quotas) full() (out []string) {
	for i := range q.list {
		l := &q.list[i]
		if st := q.states[l.name]; st.GetFull() > 0 || l.Leases > 0 && st.GetLeases() >= l.Leases {
			out = append(out, st.GetId())
		}
	}
	return out
}

// quotaList answers an operator who asks for the quotas. With tenants, it includes the implicit ones, without limits.
func (s *Service) quotaList(tenants bool) *pontoonpb.PlanReply {
	listening := !s.warmedUp()
	s.replyMu.Lock()
	defer s.replyMu.Unlock()
	var out []*pontoonpb.QuotaState
	k := s.replica.Catalog()
	for _, st := range s.reports.quotaStates(s.cfg.Clock.Now(), k, listening, s.log) {
		if value, _ := k.Setting(st.Quota); len(value) > 0 {
			out = append(out, st)
		} else if tenants {
			out = append(out, &pontoonpb.QuotaState{Quota: st.Quota, Bytes: st.Bytes, Keys: st.Keys, Counting: st.Counting})
		}
	}
	slices.SortFunc(
		out,
		func(a, b *pontoonpb.QuotaState) int { return cmp.Compare(a.GetQuota(), b.GetQuota()) },
	)
	return &pontoonpb.PlanReply{Quotas: out}
}

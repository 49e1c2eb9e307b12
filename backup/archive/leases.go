package archive

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/backup/internal/tenant"
	"github.com/pontoon-kv/pontoon/backup/restore"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

// Leases have no revisions, so a backup can only list them at some time. It does that twice:
//
//	list ──► choose the revision ──► write the pieces ──► list
//
// The second list has every lease of the revision, except those that ended in the meantime. The first list has
// every lease of the revision that is old enough to have keys in earlier backups. A lease stays listed until its
// keys are deleted. So if both lists lack a lease that an earlier backup names, its keys are gone at the revision.
//
// A lease that begins and ends between two backups is in none of their lists. The lease ranges remember the last such leases,
// with the revisions at which they ended, and a backup lists those last.

// priorLeasesTimeout limits the first listing. Without it, a restore only revives more leases than necessary.
const priorLeasesTimeout = 30 * time.Second

// listPriorLeases takes the first list. It must be called before the revision is chosen.
func (r *run) listPriorLeases(ctx context.Context) {
	if r.Base == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, priorLeasesTimeout)
	defer cancel()
	var err error
	if r.prior, err = r.o.Leases(ctx); err != nil {
		r.o.Logger.Info("failed to list the leases before a backup; continuing without", zap.Error(err))
	}
	r.hasPrior = err == nil
}

// listLeases takes the second list, and stores both in the manifest.
func (r *run) listLeases(ctx context.Context, m *Manifest) (err error) {
	if m.Leases, err = r.o.Leases(ctx); err != nil || !r.hasPrior {
		return err
	}
	m.LeasesComplete = true
	listed := map[Lease]bool{} // not by ID, which another owner may have reused
	for _, l := range m.Leases {
		listed[l] = true
	}
	for _, l := range r.prior {
		if !listed[l] {
			m.EndedLeases = append(m.EndedLeases, l)
		}
	}
	return nil
}

// listRevoked returns Manifest.RevokedLeases. It must follow listLeases, or a lease could end between the two.
func (r *run) listRevoked(ctx context.Context) ([]RevokedLease, error) {
	first := cmp.Or(r.Base, r.Floor)
	all, err := r.o.RevokedLeases(ctx)
	var revoked []RevokedLease
	for _, l := range all {
		if l.Revision > first {
			revoked = append(revoked, RevokedLease{Lease: Lease(l.Lease), Revision: l.Revision})
		}
	}
	slices.SortStableFunc(revoked, func(a, b RevokedLease) int { return cmp.Compare(a.Revision, b.Revision) })
	return revoked, err
}

// revokedLater returns the leases that have ended after the point, in that order. It omits those that have no keys at the
// point, because most of them were not granted yet.
func (p *Point) revokedLater() (out []Lease) {
	if len(p.top.RevokedLeases) == 0 {
		return nil
	}
	attached := map[int64]bool{}
	known := p.eachAttachment(func(_ int, id int64, _ ids.Span) { attached[id] = true })
	mayHaveKeys := func(id int64) bool { return attached[id] || !known }
	var revoked []backup.RevokedLease
	for _, l := range p.top.RevokedLeases {
		revoked = append(revoked, backup.RevokedLease{Lease: etcdfile.Lease(l.Lease), Revision: l.Revision})
	}
	for _, l := range backup.RevokedAfter(revoked, p.Revision, mayHaveKeys) {
		out = append(out, Lease(l))
	}
	return out
}

// carryLeases returns the leases in the gaps of an incomplete backup that the last backups have, and counts them in
// the gaps. A lease's TTL never changes, so its keys then live as long as they should. One that has ended since is
// restored without keys, and expires. complete is the last complete backup, or nil.
func (r *run) carryLeases(ctx context.Context, complete *Manifest, gaps []LeaseGap) (carried []Lease, err error) {
	var known []Lease // newest first
	if complete != nil {
		complete.unsealAsWriter(r.at.evidence.secret)
		known = complete.Leases
	}
	if n := len(r.at.refs); n > 0 && len(gaps) > 0 && (complete == nil || r.at.newest() >= complete.Revision) {
		switch last, err := r.a.Manifest(ctx, r.at.refs[n-1]); {
		case err == nil:
			last.unsealAsWriter(r.at.evidence.secret)
			known = slices.Concat(last.Leases, known) // the outage may have grown since
		case !isDamaged(err):
			return nil, err
		}
	}
	taken := map[int64]bool{}
	for _, l := range known {
		key := ids.LeaseKey(l.ID)
		if i := slices.IndexFunc(gaps, func(g LeaseGap) bool { return g.Records.span().Contains(key) }); i >= 0 && !taken[l.ID] {
			carried, taken[l.ID] = append(carried, l), true
			gaps[i].Carried++
		}
	}
	return carried, nil
}

func leaseSet(lists ...[]Lease) map[int64]bool {
	set := map[int64]bool{}
	for _, list := range lists {
		for _, l := range list {
			set[l.ID] = true
		}
	}
	return set
}

// addLeases adds the leases of a backup to the point. It is called before that backup's layer is added.
func (p *Point) addLeases(m *Manifest) {
	// Between two backups, either of them may have a lease of the revision.
	if len(p.layers) == 0 || len(p.layers) == 1 && p.Revision < p.top.Revision {
		p.Leases = slices.Concat(p.Leases, m.Leases, m.EndedLeases)
	}
	if p.surviving == nil && m.LeasesComplete && m.Revision <= p.Revision {
		p.surviving, p.survivingFrom = leaseSet(m.Leases, m.EndedLeases), len(p.layers)+1
	}
}

// Attachments implements restore.Indexed.
func (h *History) Attachments(fn func(lease int64, span ids.Span)) (known bool) {
	p := h.point
	// A summary cannot know that a later backup has deleted a key, so old ones name many leases that have ended.
	exist := leaseSet(p.Leases)
	known = p.eachAttachment(func(layer int, id int64, _ ids.Span) {
		if p.surviving == nil || layer < p.survivingFrom || p.surviving[id] {
			exist[id] = true
		}
	})
	return known && p.eachAttachment(func(_ int, id int64, span ids.Span) {
		if exist[id] {
			fn(id, span)
		}
	})
}

// eachAttachment calls fn for each lease that, according to the summary of a part, may have keys in it at the
// point. ok is false if a part has no summary.
func (p *Point) eachAttachment(fn func(layer int, id int64, span ids.Span)) (ok bool) {
	for i, l := range p.layers {
		for _, part := range l.within(ids.UserSpace) {
			s, ok := part.piece.summary()
			if !ok || !s.eachLease(func(id int64, a attachment) {
				if a.contains(p.Revision) {
					fn(i, id, part.span)
				}
			}) {
				return false
			}
		}
	}
	return true
}

// leaseRecords omits the leases that were listed only before their namespace's tenant was created: they are a predecessor's.
// A namespace that was set on existing keys needs them.
func (p *Point) leaseRecords(auth etcdfile.Auth) (out []etcdfile.Lease) {
	recent, created := leaseSet(p.top.Leases, p.top.EndedLeases, p.revokedLater()), map[string]bool{}
	for _, t := range auth.Tenants {
		inherits := t.Start == t.Created && !t.StartsEmpty && (t.Name == "" || t.RevivedWithKeys)
		created[string(t.Prefix)] = !inherits && ids.Revision(t.Created) > p.top.Base
	}
	for _, l := range p.records {
		if recent[l.ID] || !created[l.Owner.Namespace] {
			out = append(out, etcdfile.Lease(l))
		}
	}
	return out
}

// leaseNamespaces returns the namespace of the live keys of each lease whose owner is in doubt. The nodes that write the
// lease records may not read these keys otherwise, so all nodes read the pieces that have them.
func (h *History) leaseNamespaces(ctx context.Context) (tenant.Leases, error) {
	attached, namespaces := tenant.Leases{}, h.header.Auth.Namespaces()
	if len(namespaces) == 0 {
		return attached, nil
	}
	doubtful, spans := h.doubtfulLeases()
	var last []byte
	for _, span := range spans {
		err := h.read(ctx, span, h.point.Revision, "", func(v *restore.Version) error {
			if live := !v.Tombstone && !bytes.Equal(v.Key, last); live && doubtful[v.Lease] {
				attached.Attach(v.Lease, v.Key, namespaces)
			}
			last = append(last[:0], v.Key...)
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	return attached, nil
}

// doubtfulLeases returns the leases that have no record or several, or that may have keys outside the namespace of their
// record. The spans are disjoint, and have all their keys.
func (h *History) doubtfulLeases() (doubtful map[int64]bool, spans []ids.Span) {
	doubtful = map[int64]bool{}
	homes := map[int64]ids.Span{}
	for _, l := range h.point.records {
		_, doubtful[l.ID] = homes[l.ID]
		homes[l.ID] = backup.Scope{Prefix: l.Owner.Namespace}.Span()
	}
	h.Attachments(func(id int64, span ids.Span) {
		if home, ok := homes[id]; !ok || !home.Contains(span.Start) || bytes.Compare(span.End, home.End) > 0 {
			doubtful[id] = true
		}
	})
	var parts []ids.Span
	h.Attachments(func(id int64, span ids.Span) {
		if doubtful[id] {
			parts = append(parts, span)
		}
	})
	slices.SortFunc(parts, func(a, b ids.Span) int { return bytes.Compare(a.Start, b.Start) })
	for _, part := range parts {
		if n := len(spans); n == 0 || bytes.Compare(spans[n-1].End, part.Start) < 0 {
			spans = append(spans, part)
		} else if bytes.Compare(spans[n-1].End, part.End) < 0 {
			spans[n-1].End = part.End
		}
	}
	return doubtful, spans
}

// Package tenant infers the namespace of a lease from its keys, for leases whose records are missing or ambiguous.
package tenant

import (
	"maps"
	"slices"
	"sort"
	"strings"

	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
)

// Leases has the namespace of each lease, by ID. It is empty unless all of the lease's keys are in the same one.
type Leases map[int64]string

// Attach notes a key of a lease. The namespaces must be sorted and disjoint.
func (l Leases) Attach(id int64, key []byte, namespaces []string) {
	namespace := ""
	i := sort.Search(len(namespaces), func(i int) bool { return namespaces[i] > string(key) })
	if i > 0 && strings.HasPrefix(string(key), namespaces[i-1]) {
		namespace = namespaces[i-1]
	}
	if other, ok := l[id]; ok && other != namespace {
		namespace = ""
	}
	l[id] = namespace
}

// Resolve returns one record for each ID. Leases have no revisions, so a record may be of another tenant's lease that had
// the same ID before or after the keys were read. The keys decide, and otherwise the first record of an ID wins.
func (l Leases) Resolve(records []etcdfile.Lease, orphanTTL int64) (out []etcdfile.Lease) {
	index := map[int64]int{}
	for _, r := range records {
		namespace, attached := l[r.ID]
		if i, seen := index[r.ID]; !seen {
			index[r.ID] = len(out)
			out = append(out, r)
		} else if attached && r.Owner.Namespace == namespace && out[i].Owner.Namespace != namespace {
			out[i] = r
		}
	}
	for i, r := range out {
		// A lease outside all namespaces stays there: its user may write a tenant's full keys.
		if namespace := l[r.ID]; namespace != "" && r.Owner.Namespace != "" && r.Owner.Namespace != namespace {
			out[i].Owner, out[i].TTL = leaseowner.Owner{Namespace: namespace}, max(r.TTL, orphanTTL)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(l)) {
		if _, listed := index[id]; !listed {
			out = append(out, etcdfile.Lease{ID: id, TTL: orphanTTL, Owner: leaseowner.Owner{Namespace: l[id]}})
		}
	}
	return out
}

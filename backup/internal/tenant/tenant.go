// Package tenant infers the namespace of a lease from its keys, for leases whose records are missing from a backup.
package tenant

import (
	"sort"
	"strings"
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

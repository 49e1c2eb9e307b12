package rangestats

import (
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// accrualsMax limits the memory of an Account.
const accrualsMax = 32

// Account tells how many bytes of a span count against a quota: its live keys, and its history until that is compacted.
// Compacted history can stay on the disk for long, for example until the next backup, and its owner cannot free it.
//
// Buckets do not know the revisions of their history, so an account dates it by how it grows between calls. History
// that may precede the compaction is free. The zero value is ready to use.
type Account struct {
	history  int64        // at the last call
	newest   ids.Revision // at the last call
	accruals []accrual    // oldest first
}

// accrual is history that no compaction up to a revision affects.
type accrual struct {
	upTo  ids.Revision
	bytes int64
}

// Revisions are those of a replica.
type Revisions struct {
	Newest    ids.Revision // of its writes, read before the sum
	Compacted ids.Revision
	Collected ids.Revision // the compaction whose garbage it has removed
}

// Charge takes the span's current sum, and returns the bytes that count.
func (a *Account) Charge(s Sum, r Revisions) int64 {
	history := s.Bytes - s.Live
	if history > a.history {
		a.accrue(accrual{a.newest, history - a.history})
	}
	a.history, a.newest = history, max(r.Newest, r.Compacted)
	a.accruals = slices.DeleteFunc(a.accruals, func(x accrual) bool { return x.upTo < r.Compacted })
	if r.Collected >= r.Compacted {
		return s.Bytes
	}
	var recent int64
	for _, x := range a.accruals {
		recent += x.bytes
	}
	return s.Live + min(recent, history)
}

// accrue appends an accrual. If there are too many, it merges the smallest pair of neighbors.
func (a *Account) accrue(x accrual) {
	if a.accruals = append(a.accruals, x); len(a.accruals) <= accrualsMax {
		return
	}
	pair := func(i int) int64 { return a.accruals[i].bytes + a.accruals[i+1].bytes }
	least := 0
	for i := range accrualsMax {
		if pair(i) < pair(least) {
			least = i
		}
	}
	a.accruals[least].bytes = pair(least)
	a.accruals = slices.Delete(a.accruals, least+1, least+2)
}

// hiddenDiscount is how much less history counts once only its tenant has compacted it. That frees no disk space, so it
// cannot be free of charge: this is how many times its quota a tenant can occupy.
const hiddenDiscount = 4

// TenantAccount is an Account for a span that may belong to a tenant with its own floor.
type TenantAccount struct{ stored, visible Account }

// Tenant is what a TenantAccount needs to know. The zero value is for a span without a tenant.
type Tenant struct {
	Start, Floor ids.Revision
	// Inherited returns the bytes of the span's history up to Start, if they are known. It may start a scan.
	Inherited func() (bytes int64, known bool)
}

// Charge is Account.Charge. History up to the tenant's start is a predecessor's, and free.
func (a *TenantAccount) Charge(s Sum, r Revisions, t Tenant) int64 {
	collected := r.Collected >= r.Compacted
	r.Compacted = max(r.Compacted, t.Start)
	stored := a.stored.Charge(s, r)
	if t.Floor == 0 {
		return stored
	}
	r.Compacted = max(r.Compacted, t.Floor)
	charge := max(a.visible.Charge(s, r), stored/hiddenDiscount)
	// The accounts cannot date the history that they began with. If all of it were free, each new leader would lift the limit.
	if collected && s.Bytes/hiddenDiscount > charge {
		if inherited, known := t.Inherited(); known {
			return max(charge, (s.Bytes-inherited)/hiddenDiscount)
		}
	}
	return charge
}

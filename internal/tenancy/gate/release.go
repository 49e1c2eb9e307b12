package gate

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"sync"
)

const (
	// HeldTTLMin is the shortest TTL of a lease that waits for a cut, in seconds: 126 years.
	HeldTTLMin = 4_000_000_000
	// ReleaseMax limits the leases of one Release.
	ReleaseMax = 1024
)

// Hold is a lease that waits for a cut.
type Hold struct {
	ID      int64 `json:"id"`
	HeldTTL int64 `json:"heldTTL"` // tells the lease from others with the same ID
	TTL     int64 `json:"ttl"`     // in the source; 0 if the lease had already ended there
}

// Release gives leases their real TTLs, or revokes them. It skips those that do not have their HeldTTL, so it is
// harmless if it is repeated or arrives late.
type Release struct {
	Leases []Hold `json:"leases"`
	Revoke bool   `json:"revoke,omitempty"`
}

// ParseRelease reads a value of ReleaseSetting.
func ParseRelease(value []byte) (r Release, err error) {
	if json.Unmarshal(value, &r) != nil || !r.Valid() {
		return r, invalid(ReleaseSetting, value)
	}
	return r, nil
}

// Valid reports whether a release is within the limit, and cannot affect an ordinary lease.
func (r Release) Valid() bool {
	ordinary := func(h Hold) bool { return h.HeldTTL < HeldTTLMin }
	return len(r.Leases) <= ReleaseMax && !slices.ContainsFunc(r.Leases, ordinary)
}

// Leases is the part of the lease service that a Release needs.
type Leases interface {
	Shorten(ctx context.Context, id, from, to int64) error
	RevokeIfTTL(ctx context.Context, id, ttl int64) error
}

// Execute handles the leases concurrently, so that they share Raft entries.
func (r Release) Execute(ctx context.Context, leases Leases) error {
	errs := make([]error, len(r.Leases))
	var wg sync.WaitGroup
	for i, h := range r.Leases {
		wg.Go(func() {
			if r.Revoke {
				errs[i] = leases.RevokeIfTTL(ctx, h.ID, h.HeldTTL)
			} else {
				errs[i] = leases.Shorten(ctx, h.ID, h.HeldTTL, h.TTL)
			}
		})
	}
	wg.Wait()
	return cmp.Or(errs...)
}

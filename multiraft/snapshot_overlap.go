package multiraft

import (
	"errors"
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Installing a snapshot overwrites all data in its span, so no other replica may have keys there, except those that it
// displaces. The groups' descriptors show that, but they lag behind the engine while replicas come and go. Such keys are
// reserved meanwhile, and the snapshot's sender retries.

// reservation has the descriptors of groups whose data may still change although they no longer run.
type reservation []*ids.Descriptor

// reserveLocked rejects new snapshots of some groups' keys until release is called, without the lock.
func (h *Host) reserveLocked(groups ...*Group) (release func()) {
	var r reservation
	for _, g := range groups {
		r = append(r, g.Descriptor())
	}
	h.mu.reserved[&r] = struct{}{}
	return func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		delete(h.mu.reserved, &r)
	}
}

// reserveDisplaced reserves the keys of the replicas that a snapshot displaces. They are deleted with its installation,
// even outside its own span.
func (h *Host) reserveDisplaced(d *ids.Descriptor) (release func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.reserveLocked(slices.DeleteFunc(h.mu.byStart.Around(d.Span), func(g *Group) bool { return !d.Outlives(g.Descriptor()) })...)
}

// checkOverlap fails if a snapshot has keys that are reserved, or that belong to a replica that it cannot displace. It
// holds the lock throughout, so that it sees the keys of a split in either the old range or the new one.
func (h *Host) checkOverlap(d *ids.Descriptor) error {
	h.mu.RLock()
	defer h.mu.RUnlock()
	for r := range h.mu.reserved {
		if slices.ContainsFunc(*r, func(other *ids.Descriptor) bool { return other.Span.Overlaps(d.Span) }) {
			return errors.New("it overlaps a replica that is being removed")
		}
	}
	for _, g := range h.mu.byStart.Around(d.Span) {
		if g.r == d.ID {
			continue
		}
		if next := g.unsettled.Load(); next != nil && next.Span.Overlaps(d.Span) {
			return fmt.Errorf("it overlaps a snapshot of range %d that is being installed", g.r)
		}
		if other := g.Descriptor(); other.Span.Overlaps(d.Span) && (h.cfg.Displace == nil || !d.Outlives(other)) {
			return fmt.Errorf("it overlaps the replica of range %d", g.r)
		}
	}
	return nil
}

// checkNotStored fails if the engine has a replica that has no group. It is about to be started, and may have voted.
func (h *Host) checkNotStored(r ids.RangeID, replica ids.ReplicaID) error {
	own, stored, err := h.cfg.Engine.Range(r)
	if err == nil && stored && own.Replica == replica {
		return errors.New("the replica is stored, but not running")
	}
	return err
}

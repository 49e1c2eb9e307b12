package multiraft

import (
	"errors"
	"fmt"
	"maps"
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

// reserveInstalled reserves the span of a snapshot that has just been ingested. Until then, the receiver has rejected
// overlapping ones. The reservation ends when the state machine learns of the span, or when the replica is erased.
//
// It must outlast Host.Remove: the replica's owner then erases the stored span, which may be larger than the one that its
// state machine knows.
func (h *Host) reserveInstalled(d *ids.Descriptor) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.mu.installed[d.ID] = d
}

// releaseInstalled ends the reservation of a snapshot, unless a later snapshot of the range has replaced it.
func (h *Host) releaseInstalled(d *ids.Descriptor) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.mu.installed[d.ID] == d {
		delete(h.mu.installed, d.ID)
	}
}

// releaseErased ends the reservations of snapshots whose replicas have been erased. Owners do not report that, but
// the engine deletes a replica's state and its keys atomically.
func (h *Host) releaseErased() {
	h.mu.RLock()
	installed := slices.Collect(maps.Values(h.mu.installed))
	h.mu.RUnlock()
	for _, d := range installed {
		if _, stored, err := h.cfg.Engine.Range(d.ID); err == nil && !stored {
			h.releaseInstalled(d)
		}
	}
}

// checkOverlap fails if a snapshot has keys that are reserved, or that belong to a replica that it cannot displace. It
// holds the lock throughout, so that it sees the keys of a split in either the old range or the new one.
func (h *Host) checkOverlap(d *ids.Descriptor) error {
	h.releaseErased()
	h.mu.RLock()
	defer h.mu.RUnlock()
	for r := range h.mu.reserved {
		if slices.ContainsFunc(*r, func(other *ids.Descriptor) bool { return other.Span.Overlaps(d.Span) }) {
			return errors.New("it overlaps a replica that is being removed")
		}
	}
	for _, other := range h.mu.installed {
		if other.ID != d.ID && other.Span.Overlaps(d.Span) {
			return fmt.Errorf("it overlaps a snapshot of range %d that is being installed", other.ID)
		}
	}
	for _, g := range h.mu.byStart.Around(d.Span) {
		if g.r == d.ID {
			continue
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

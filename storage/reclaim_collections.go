package storage

import (
	"cmp"
	"context"
)

// A collection writes a deletion for each version, and only the reclaimer's next steps free the space of both. So on a
// tight disk the two take turns.

// collectionsOverdrawn reports whether collections have used half of the spare space since the reclaimer was last idle.
func (r *reclaimer) collectionsOverdrawn() bool {
	collected := r.collectedBytes.Load()
	if r.manual || collected < leastGain(r.e.memTableBytes(), true) {
		return false
	}
	disk := r.e.measureDisk()
	if !disk.tight {
		r.collectedBytes.Store(0)
		return false
	}
	const copies = 2 // in the WAL, and in a table
	return copies*collected >= disk.spare/2
}

// admitCollection returns once collections may write further deletions. The caller must have no view open, which would
// keep the files that the reclaimer replaces.
func (r *reclaimer) admitCollection(ctx context.Context) error {
	if !r.collectionsOverdrawn() {
		return nil
	}
	r.mu.Lock()
	if r.idle == nil {
		r.idle = make(chan struct{})
	}
	idle := r.idle
	r.mu.Unlock()
	r.wakeNow()
	select {
	case <-idle:
		return nil
	case <-r.e.working.Done():
		return cmp.Or(r.e.Err(), ErrClosed)
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (r *reclaimer) collectionsWait() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.idle != nil
}

func (r *reclaimer) resumeCollections() {
	r.collectedBytes.Store(0)
	r.mu.Lock()
	defer r.mu.Unlock()
	close(r.idle)
	r.idle = nil
}

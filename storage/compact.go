package storage

import (
	"cmp"
	"context"
)

// Compact rewrites the whole engine, so that deleted data takes no space any more. It waits until that is
// done. It reads and writes everything, so it is meant for operators and not for regular use.
func (e *Engine) Compact(ctx context.Context) error {
	if err := e.Flush(); err != nil {
		return err
	}
	// Pebble retries a compaction of a corrupt table forever, and this one would wait behind it.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(e.working, cancel)()
	err := e.guard(func() error { return e.db.Compact(ctx, []byte{0}, []byte{0xff, 0}, false) })
	if err == nil {
		err = e.reclaimAllBlobs(ctx)
	}
	return cmp.Or(e.Err(), err)
}

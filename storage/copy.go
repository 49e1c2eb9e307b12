package storage

import (
	"context"
	"errors"

	"github.com/cockroachdb/pebble/v2"
)

// copyBatchBytes is the size of the batches of CopyTo, and a quarter of its cache.
const copyBatchBytes = 8 << 20

// CopyTo writes the engine's content, as of one moment, to a new engine in dir. It copies records instead of
// files, so that a full disk fails the copy and not this engine.
func (e *Engine) CopyTo(ctx context.Context, dir string) (err error) {
	to, err := Open(Config{Dir: dir, FS: e.fs.FS, CacheBytes: 4 * copyBatchBytes, MemTableBytes: 2 * copyBatchBytes})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, to.Close()) }()
	it, err := dbOf(e).NewIter(nil)
	if err != nil {
		return e.wrap(err)
	}
	defer func() { err = errors.Join(err, e.wrap(it.Close()), e.Err()) }() // a failed engine may lack keys
	for more := it.First(); more; {
		b := dbOf(to).NewBatch()
		for ; more && err == nil && b.Len() < copyBatchBytes; more = it.Next() {
			var value []byte
			if value, err = it.ValueAndErr(); err == nil {
				err = b.Set(it.Key(), value, nil)
			}
		}
		if err == nil {
			err = to.guard(func() error { return b.Commit(pebble.Sync) })
		}
		if err = errors.Join(err, b.Close(), ctx.Err()); err != nil {
			return err
		}
	}
	return nil
}

package storage

import (
	"bytes"
	"errors"
	"fmt"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

// A batch of tombstones grows to spanDeleteChunkBytes, or to a memtable's size over spanDeleteChunkDivisor. Pebble would
// give a much larger one a memtable and a WAL of its own, for which a small disk has no space.
const (
	spanDeleteChunkBytes   = 4 << 20
	spanDeleteChunkDivisor = 8
)

// SpanDelete deletes all live keys in a span of user keys.
type SpanDelete struct {
	Span ids.Span
	At   ids.Revision // of the tombstones
	Op   uint32       // ordinal of the first tombstone; the others follow in key order
	// Limit bounds the number of deleted keys, from the start of the span. 0 means all.
	Limit int64
	// Lease, if not 0, restricts the deletion to keys that are attached to that lease, in exactly this
	// incarnation, by the index of leases.
	Lease       int64
	Incarnation uint64
}

// skips reports whether the deletion omits a live version. It overwrites was.
func (d *SpanDelete) skips(v *View, user []byte, rev ids.Revision, record []byte, was *Version) (bool, error) {
	if d.Lease == 0 {
		return false, nil
	}
	if record[0]&flagLease == 0 {
		return true, nil
	}
	if err := decodeVersion(record, rev, was); err != nil || was.Lease != d.Lease {
		return true, err
	}
	value, ok, err := v.GetKeyed(KeyedLeaseKey, user, nil)
	if err != nil || !ok {
		return true, err
	}
	var entry pontoonpb.LeaseKey
	if err := proto.Unmarshal(value, &entry); err != nil {
		return true, fmt.Errorf("unreadable lease index entry for %s: %w", ids.KeyString(user), err)
	}
	return entry.Id != d.Lease || entry.Incarnation != d.Incarnation, nil
}

// SpanDeleted is the result of a SpanDelete.
type SpanDeleted struct {
	Keys int64  // number of deleted keys, with those of an interrupted call
	Next []byte // least key above the deleted ones; the span's start if there are none
	// Detached are the deleted keys that were attached to leases. Keys that an interrupted call has deleted
	// are missing.
	Detached []LeasedKey
}

// LeasedKey is a key that is, or was, attached to a lease.
type LeasedKey struct {
	Key   []byte // addressed
	Lease int64
}

// DeleteSpan writes a tombstone for each live key of a span in the engine, and deletes the key's entry in the
// index of leases. It does not see uncommitted batches. No version in the span may be newer than the
// deletion.
//
// The tombstones are written in batches of bounded size, which are committed as they fill up. The last
// tombstones are added to last. The caller commits it with the record that the deletion is complete.
//
// If a crash prevents that, the same call completes the deletion with the same result. It recognizes its own
// tombstones by their revision.
func (e *Engine) DeleteSpan(d SpanDelete, last *Batch) (SpanDeleted, error) {
	return e.deleteSpan(d, last, int(min(spanDeleteChunkBytes, e.memTableBytes()/spanDeleteChunkDivisor)))
}

// errEnough ends a scan early.
var errEnough = errors.New("enough")

func (e *Engine) deleteSpan(d SpanDelete, last *Batch, chunk int) (SpanDeleted, error) {
	out := SpanDeleted{Next: d.Span.Start}
	for rest := d.Span; ; {
		var err error
		if rest.Start, err = e.deleteChunk(&d, rest, &out, last, chunk); rest.Start == nil || err != nil {
			return out, err
		}
		// The WALs of all memtables together would exceed the reserve of a small disk.
		if e.measureDisk().tight {
			if err := e.Flush(); err != nil {
				return out, err
			}
		}
	}
}

// deleteChunk writes one batch of tombstones from the start of a span, and adds its keys to out. It returns the key at
// which to continue, or nil if it has added the batch to last.
//
// Each chunk has its own view. One for all would keep every table that compactions merge the tombstones into.
func (e *Engine) deleteChunk(d *SpanDelete, span ids.Span, out *SpanDeleted, last *Batch, chunk int) (resume []byte, err error) {
	view := e.View()
	defer view.Close()
	b := e.NewBatch()
	defer b.Close()
	var key, record []byte
	done := func(user []byte) error {
		out.Keys++
		out.Next = append(append(out.Next[:0:0], user...), 0)
		if out.Keys == d.Limit {
			return errEnough
		}
		return nil
	}
	err = view.newest(span, func(user []byte, rev ids.Revision, old []byte) error {
		switch {
		case rev > d.At || rev == d.At && !isTombstone(old):
			return fmt.Errorf("%s has revision %d, above its deletion at %d", ids.KeyString(user), rev, d.At)
		case rev == d.At:
			// An interrupted call has deleted it, or an earlier part of the same deletion.
			var own Version
			if err := decodeVersion(old, rev, &own); err != nil || own.Op < d.Op {
				return err
			}
			last.untrack(ids.Span{Start: user, End: ids.Next(user)}, nil)
			return done(user)
		case isTombstone(old):
			return nil
		}
		var was Version
		if skip, err := d.skips(view, user, rev, old, &was); skip || err != nil {
			return err
		}
		if b.Len() >= chunk && !batchOf(b).Empty() {
			resume = bytes.Clone(user)
			return errEnough
		}
		key = appendVersionKey(key[:0], user, d.At)
		tombstone := Version{Mod: d.At, Tombstone: true, Op: d.Op + uint32(out.Keys)}
		record = appendVersionHeader(record[:0], &tombstone, nil)
		b.set(key, record)
		last.countTombstone(user, d.At, len(key)+len(record))
		if old[0]&flagLease != 0 {
			if err := decodeVersion(old, rev, &was); err != nil {
				return err
			}
			out.Detached = append(out.Detached, LeasedKey{Key: bytes.Clone(user), Lease: was.Lease})
			key = appendKeyedKey(key[:0], KeyedLeaseKey, user, nil)
			b.delete(key)
		}
		return done(user)
	})
	if err != nil && !errors.Is(err, errEnough) {
		return nil, err
	}
	if resume == nil {
		return nil, last.absorb(b)
	}
	last.untrack(d.Span, b)
	return resume, b.Commit(false)
}

// absorb appends the content of another batch.
func (b *Batch) absorb(o *Batch) error {
	if o.err != nil || batchOf(o).Empty() {
		return o.err
	}
	b.versions = b.versions || o.versions
	return batchOf(b).Apply(batchOf(o), nil)
}

// newest calls fn for the newest version of each key of a span. Its arguments are valid only during the call.
// Of a record that is live and has no lease, fn may get only flags that say so.
func (v *View) newest(span ids.Span, fn func(key []byte, rev ids.Revision, record []byte) error) error {
	noFlags := []byte{0}
	span = span.Intersect(ids.UserSpace)
	if span.Empty() {
		return nil
	}
	c, err := v.over(span)
	if err != nil {
		return err
	}
	c.busy = true
	defer func() { c.busy = false }()
	for ok := c.it.First(); ok; ok = c.it.NextPrefix() {
		key, rev, valid := splitVersionKey(c.it.Key())
		if !valid {
			return v.e.corrupt("bad version key %x", c.it.Key())
		}
		record := noFlags
		if attributeAt(c.it)&^attributeFirst != attributeLive {
			if record, err = v.record(c.it); err != nil {
				return v.e.wrap(err)
			}
		}
		if err := fn(key, rev, record); err != nil {
			return err
		}
	}
	return v.e.wrap(c.it.Error())
}

package storage

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"

	"github.com/cespare/xxhash/v2"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/rangestats"
)

// A snapshot of a range is a stream of chunks in the order of engine keys: the range's versions (or system
// keys), then its state by user key, kind by kind.
//
//	data chunk   01  { uvarint(len) engine key  uvarint(len) value } …
//	end chunk    02  records(8)  crc32c of the bytes of all data chunks after their first byte (4)
const (
	chunkData byte = 1
	chunkEnd  byte = 2
	// chunkBytesMax bounds a chunk, unless a single record is larger.
	chunkBytesMax = 1 << 20
	chunkEndLen   = 1 + 8 + 4
)

// Export is a pinned view of one range, from which a snapshot is sent.
type Export struct {
	// State is the range's state in the view. The data is exactly that of State.Applied.
	State RangeState

	v       *View
	emit    func(chunk []byte) error
	chunk   []byte
	spare   []byte // an emitted chunk that its owner has handed back, or nil
	records uint64
	sum     uint32
	// common omits the tombstones at G, because only some replicas still have them; see Hash.
	common bool
	audit  *rangestats.Audit // may be nil
	// omitted, if set, is called with the size of each version that is garbage.
	omitted func(bytes int) error
}

// NewExport pins the present state of a range.
func (e *Engine) NewExport(r ids.RangeID) (*Export, error) {
	x := &Export{v: e.View()}
	c, err := x.v.within(func(c *cursor) {
		c.lower, c.upper = appendRangeKey(c.lower[:0], r, 0), appendRangeEnd(c.upper[:0], r)
	})
	if err != nil {
		x.Close()
		return nil, err
	}
	s, ok, err := e.readState(c.it, r)
	if err == nil && !ok {
		err = fmt.Errorf("storage: no replica of range %d to take a snapshot of", r)
	}
	if err == nil {
		err = e.Damage.check(r, s.Descriptor.Span) // the block cache may hide it
	}
	if err != nil {
		x.Close()
		return nil, err
	}
	x.State = s
	return x, nil
}

// Close releases the view.
func (x *Export) Close() { x.v.Close() }

// Export sends a snapshot of state s, which must be the range's present state. It is NewExport and Send in
// one call, for a caller that prevents changes of the range meanwhile.
func (e *Engine) Export(ctx context.Context, s RangeState, emit func(chunk []byte) error) error {
	x, err := e.NewExport(s.Descriptor.ID)
	if err != nil {
		return err
	}
	defer x.Close()
	if x.State.Applied.Index != s.Applied.Index {
		return fmt.Errorf("storage: snapshot of range %d requested at index %d, but the replica is at %d",
			s.Descriptor.ID, s.Applied.Index, x.State.Applied.Index)
	}
	return x.Send(ctx, emit)
}

// Send emits the snapshot. It contains the versions above the physical floor G, and each key's last version
// at or below it, unless that is a tombstone below G. It also contains all state by user key. emit owns the
// chunk. If emit fails, Send ends with its error.
func (x *Export) Send(ctx context.Context, emit func(chunk []byte) error) error {
	x.emit, x.records, x.sum = emit, 0, 0
	span := dataSpan(x.State.Descriptor)
	c, err := x.v.uncachedCursor()
	if err != nil {
		return err
	}
	defer c.it.Close() // the scans report its errors
	send := func(fn func(key, value []byte) error, lower, upper []byte) error {
		c.it.SetBounds(lower, upper)
		return x.v.plainScan(c, func(k, value []byte) (bool, error) {
			if err := ctx.Err(); err != nil {
				return false, err
			}
			return true, fn(k, value)
		})
	}
	data := x.add
	if !ids.SystemSpan.Covers(span) {
		data = x.versionFilter(x.State.Applied.GCFloor)
	}
	if err := send(data, appendPrefix(nil, span.Start), appendPrefix(nil, span.End)); err != nil {
		return err
	}
	for kind := byte(1); kind <= KeyedKindMax; kind++ {
		lower, upper := appendKeyedBound(nil, kind, span.Start), appendKeyedBound(nil, kind, span.End)
		if err := send(x.add, lower, upper); err != nil {
			return err
		}
	}
	if err := x.flush(); err != nil {
		return err
	}
	end := append(make([]byte, 0, chunkEndLen), chunkEnd)
	end = binary.BigEndian.AppendUint64(end, x.records)
	return emit(binary.BigEndian.AppendUint32(end, x.sum))
}

// versionFilter returns a function that adds the versions that a replica with floor G must have. It omits
// versions that GC may have removed or will remove.
func (x *Export) versionFilter(floor ids.Revision) func(k, value []byte) error {
	var below []byte // the last key whose version at or below the floor was found
	return func(k, value []byte) error {
		key, rev, ok := splitVersionKey(k)
		if !ok {
			return x.v.e.corrupt("bad version key %x", k)
		}
		if x.audit != nil {
			x.audit.Add(key, rev, len(k)+len(value), isTombstone(value))
		}
		if rev > floor {
			return x.add(k, value)
		}
		if below == nil || string(below) != string(key) {
			below = append(below[:0], key...)
			if !isTombstone(value) || rev == floor && !x.common {
				return x.add(k, value)
			}
		}
		if x.omitted == nil {
			return nil
		}
		return x.omitted(len(k) + len(value))
	}
}

func (x *Export) add(k, value []byte) error {
	need := len(k) + len(value) + 2*binary.MaxVarintLen32
	if len(x.chunk) > 0 && len(x.chunk)+need > chunkBytesMax {
		if err := x.flush(); err != nil {
			return err
		}
	}
	if len(x.chunk) == 0 {
		x.beginChunk(need)
	} else if len(x.chunk)+need > cap(x.chunk) { // append would copy it a dozen times on the way
		x.chunk = slices.Grow(x.chunk, chunkBytesMax-len(x.chunk))
	}
	x.chunk = binary.AppendUvarint(x.chunk, uint64(len(k)))
	x.chunk = append(x.chunk, k...)
	x.chunk = binary.AppendUvarint(x.chunk, uint64(len(value)))
	x.chunk = append(x.chunk, value...)
	x.records++
	return nil
}

// beginChunk starts a data chunk with room for its first record.
func (x *Export) beginChunk(recordBytes int) {
	chunk := x.spare[:0]
	x.spare = nil
	if cap(chunk) <= recordBytes {
		chunk = make([]byte, 0, min(chunkBytesMax, 64<<10)+recordBytes)
	}
	x.chunk = append(chunk, chunkData)
}

func (x *Export) flush() error {
	if len(x.chunk) == 0 {
		return nil
	}
	chunk := x.chunk
	x.chunk = nil
	x.sum = crc32.Update(x.sum, castagnoli(), chunk[1:])
	return x.emit(chunk)
}

// castagnoli returns the table of CRC-32C, for which processors have an instruction.
func castagnoli() *crc32.Table { return crc32.MakeTable(crc32.Castagnoli) }

var errSnapshot = errors.New("malformed snapshot")

// Hash returns a checksum of the data that every replica of the range has at State.Applied. It does not
// depend on the progress of a replica's own garbage collection.
//
// It covers all versions above the physical floor, and each key's last version at or below it, unless that is
// a tombstone. It also covers all state by user key, and the descriptor. pause is called after each chunk of
// about chunkBytesMax, and after as many bytes of garbage.
func (x *Export) Hash(ctx context.Context, pause func() error) (uint64, error) {
	h := xxhash.New()
	x.describe(h)
	x.common = true
	garbage := 0
	x.omitted = func(bytes int) error {
		if garbage += bytes; garbage < chunkBytesMax {
			return nil
		}
		garbage = 0
		return pause()
	}
	defer func() {
		x.common = false
		x.audit = nil
		x.omitted = nil
		x.spare = nil
	}()
	err := x.Send(ctx, func(chunk []byte) error {
		_, _ = h.Write(chunk[1:]) // it never fails
		x.spare = chunk
		return pause()
	})
	return h.Sum64(), err
}

// describe adds the descriptor and the floor to the checksum.
func (x *Export) describe(h *xxhash.Digest) {
	d := x.State.Descriptor
	b := binary.BigEndian.AppendUint64(nil, uint64(d.ID))
	b = binary.BigEndian.AppendUint64(b, uint64(d.Generation))
	b = binary.BigEndian.AppendUint64(b, uint64(x.State.Applied.GCFloor))
	for _, bound := range [][]byte{d.Span.Start, d.Span.End} {
		b = binary.BigEndian.AppendUint64(b, uint64(len(bound)))
		b = append(b, bound...)
	}
	for _, r := range d.Replicas {
		b = binary.BigEndian.AppendUint64(b, uint64(r.Node))
		b = binary.BigEndian.AppendUint64(b, uint64(r.Replica))
		kind := byte(0)
		if r.Learner {
			kind = 1
		}
		if r.Leaving {
			kind |= 2
		}
		b = append(b, kind)
	}
	_, _ = h.Write(b)
}

// Package logentry is the format of the entries in a range's Raft log. The range's leader builds them, and
// every replica reads them.
package logentry

import (
	"encoding/binary"
	"fmt"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// Kind is the first byte of an entry's data. It says what kind of command the entry is.
type Kind byte

const (
	// Writes carries the versions that one or more requests wrote.
	Writes Kind = 1
	// Floor raises the physical compaction floor G, or the auth fence; see AuthFenceEntry.
	Floor Kind = 2
	// Steps also carries steps of transactions over several ranges. It may carry nothing at all: then it
	// only proves that its leader led.
	Steps Kind = 3
	// LeaseSteps is Steps with deletions of keys that are attached to a lease.
	LeaseSteps Kind = 4
	// Change changes the range itself; its data is a pontoonpb.RangeChange. See rangegroup/change.go.
	Change Kind = 5
	// Check makes every replica take a hash of its state at this index; see rangegroup/check.go. Its second
	// byte is 1 if no request waits for the hash.
	Check Kind = 6
	// StagedSteps is LeaseSteps whose write set lacks values that are in lock records. See Expand.
	StagedSteps Kind = 7
)

// Steps reports whether the entry carries steps.
func (k Kind) Steps() bool { return k == Steps || k == LeaseSteps || k == StagedSteps }

// Header is what precedes the write set in an entry:
//
//	kind (1) | resolved (uvarint) | first (uvarint) | last (uvarint) | write set
//
// and for Steps and LeaseSteps, after last:
//
//	txnFirst (uvarint) | txnLast (uvarint) | number of deletes (uvarint) | deletes | write set
//	delete: revision, ordinal, limit, length of start, start, length of end, end
//	        and for LeaseSteps: lease, incarnation (0, 0 for all keys)
//
// StagedSteps has the deletes of LeaseSteps, and then:
//
//	number of values (uvarint) | values
//	value: offset, size, head, index, length of lock, lock, length of attempt, attempt
//
// The write set is the batch that evaluation built, so that a follower applies it without encoding it again.
type Header struct {
	Kind Kind
	// Resolved is a claim of the leader that appended the entry. On a replica that has applied the entry,
	// every event at or below it is in this entry or before it. 0 claims nothing.
	Resolved ids.Revision
	// First and Last are the least and greatest revision in the entry; zero if there is none. For Floor,
	// Last is G.
	First, Last ids.Revision
	// TxnFirst and TxnLast are the least and greatest revision of transactions over several ranges whose
	// effects here are in the entry. The transactions' anchors took these revisions, so they may be below
	// revisions of other keys that were applied before. They are zero if there are none.
	TxnFirst, TxnLast ids.Revision
	// Deletes are spans whose keys the entry deletes when it is applied.
	Deletes []storage.SpanDelete
	// Staged are the values that are cut out of the write set, in order.
	Staged []StagedValue
}

// AuthFenceEntry returns the data of an entry that raises storage.Applied.AuthFence. It is a Floor entry with the version
// in First. Earlier releases apply that without any effect, so it needs no feature gate.
func AuthFenceEntry(version uint64) []byte {
	return Header{Kind: Floor, First: ids.Revision(version)}.Append(nil)
}

// AuthFence returns the version in an AuthFenceEntry, and 0 for other entries.
func (h *Header) AuthFence() uint64 {
	if h.Kind != Floor {
		return 0
	}
	return uint64(h.First)
}

// Size is at least the length of the header.
func (h *Header) Size() int {
	n := 1 + 6*binary.MaxVarintLen64
	for i := range h.Deletes {
		n += 7*binary.MaxVarintLen64 + len(h.Deletes[i].Span.Start) + len(h.Deletes[i].Span.End)
	}
	if len(h.Staged) > 0 {
		n += len(appendStaged(nil, h.Staged))
	}
	return n
}

// Append appends the encoded header.
func (h Header) Append(dst []byte) []byte {
	dst = append(dst, byte(h.Kind))
	dst = binary.AppendUvarint(dst, uint64(h.Resolved))
	dst = binary.AppendUvarint(dst, uint64(h.First))
	dst = binary.AppendUvarint(dst, uint64(h.Last))
	if !h.Kind.Steps() {
		return dst
	}
	dst = binary.AppendUvarint(dst, uint64(h.TxnFirst))
	dst = binary.AppendUvarint(dst, uint64(h.TxnLast))
	dst = binary.AppendUvarint(dst, uint64(len(h.Deletes)))
	for _, d := range h.Deletes {
		dst = binary.AppendUvarint(dst, uint64(d.At))
		dst = binary.AppendUvarint(dst, uint64(d.Op))
		dst = binary.AppendUvarint(dst, uint64(d.Limit))
		dst = binary.AppendUvarint(dst, uint64(len(d.Span.Start)))
		dst = append(dst, d.Span.Start...)
		dst = binary.AppendUvarint(dst, uint64(len(d.Span.End)))
		dst = append(dst, d.Span.End...)
		if h.Kind != Steps {
			dst = binary.AppendUvarint(dst, uint64(d.Lease))
			dst = binary.AppendUvarint(dst, d.Incarnation)
		}
	}
	if h.Kind == StagedSteps {
		dst = appendStaged(dst, h.Staged)
	}
	return dst
}

// Decode splits an entry's data. The write set, and the bounds of deletes, alias data.
func Decode(data []byte) (h Header, writes []byte, err error) {
	if len(data) == 0 {
		return h, nil, fmt.Errorf("entry without a kind")
	}
	h.Kind = Kind(data[0])
	if h.Kind != Writes && h.Kind != Floor && !h.Kind.Steps() {
		return h, nil, fmt.Errorf("entry of unknown kind %d: written by a newer version", data[0])
	}
	d := decoder{rest: data[1:]}
	h.Resolved, h.First, h.Last = d.revision(), d.revision(), d.revision()
	if h.Kind.Steps() {
		h.TxnFirst, h.TxnLast = d.revision(), d.revision()
		for n := d.uvarint(); n > 0 && !d.damaged; n-- {
			del := storage.SpanDelete{
				At: d.revision(), Op: uint32(d.uvarint()), Limit: int64(d.revision()), Span: ids.Span{Start: d.bytes(), End: d.bytes()},
			}
			if h.Kind != Steps {
				del.Lease, del.Incarnation = int64(d.uvarint()), d.uvarint()
			}
			h.Deletes = append(h.Deletes, del)
		}
	}
	if h.Kind == StagedSteps {
		h.Staged = d.staged()
	}
	if d.damaged {
		return h, nil, fmt.Errorf("entry header is corrupt")
	}
	return h, d.rest, nil
}

// Mark returns the newest revision of an entry that may need other entries too, or 0; see storage.Applied. The anchor of
// a transaction takes its revision like any write, so only the outcome in the write set shows it.
func (h *Header) Mark(writes []byte) (ids.Revision, error) {
	mark := h.TxnLast
	if !h.Kind.Steps() || h.Last == 0 {
		return mark, nil
	}
	if h.Kind == StagedSteps { // its write set cannot be read yet
		return max(mark, h.Last), nil
	}
	err := storage.DecodeKeyed(writes, storage.KeyedOutcome, func([]byte) error {
		mark = max(mark, h.Last)
		return nil
	})
	return mark, err
}

// decoder decodes a header. Once damaged is set, it stays set.
type decoder struct {
	rest    []byte
	damaged bool
}

func (d *decoder) uvarint() uint64 {
	v, n := binary.Uvarint(d.rest)
	if n <= 0 {
		d.rest, d.damaged = nil, true
		return 0
	}
	d.rest = d.rest[n:]
	return v
}

func (d *decoder) revision() ids.Revision {
	v := d.uvarint()
	d.damaged = d.damaged || v > 1<<62
	return ids.Revision(v)
}

func (d *decoder) bytes() []byte {
	n := d.uvarint()
	if n > uint64(len(d.rest)) {
		d.rest, d.damaged = nil, true
		return nil
	}
	b := d.rest[:n:n]
	d.rest = d.rest[n:]
	return b
}

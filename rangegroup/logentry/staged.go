package logentry

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// StagedValue refers to a value that a transaction's Prepare has already replicated in its lock record.
type StagedValue struct {
	Offset, Size uint64 // in the complete write set
	Head         uint64 // the bytes of its write that precede it
	Index        uint64 // among the values of the lock record
	// Lock and Attempt are the key of that record.
	Lock    []byte
	Attempt ids.Attempt
}

// PutStaged is ws.PutVersion for a version whose value the replicas have already, in the lock record that at names.
func (h *Header) PutStaged(ws *storage.WriteSet, key []byte, v *storage.Version, at StagedValue) {
	start := uint64(len(ws.Bytes()))
	if ws.PutVersion(key, v); v.Replaced { // it is stored inside the version that follows
		return
	}
	at.Size = uint64(len(v.Value))
	at.Offset = uint64(ws.Len()) - at.Size
	at.Head = at.Offset - start
	h.Staged = append(h.Staged, at)
}

// Encode returns the data of an entry with a complete write set, from which it omits h.Staged.
func (h Header) Encode(writes []byte) []byte {
	size := h.Size() + len(writes)
	for _, v := range h.Staged {
		h.Kind, size = StagedSteps, size-int(v.Size)
	}
	data, from := h.Append(make([]byte, 0, size)), uint64(0)
	for _, v := range h.Staged {
		data, from = append(data, writes[from:v.Offset]...), v.Offset+v.Size
	}
	return append(data, writes[from:]...)
}

// Expand converts the data of a StagedSteps entry into that of a LeaseSteps entry, with the values that load returns. It
// omits the writes whose values do not have the expected size, and counts them in missing.
func Expand(data []byte, load func(StagedValue) []byte) (expanded []byte, missing int, _ error) {
	h, rest, err := Decode(data)
	if err != nil {
		return nil, 0, err
	}
	h.Kind = LeaseSteps
	pieces, from := [][]byte{h.Append(nil)}, uint64(0)
	for _, v := range h.Staged {
		gap := v.Offset - from
		if gap > uint64(len(rest)) || v.Head > gap {
			return nil, 0, fmt.Errorf("staged value %d of transaction %v does not fit its entry", v.Index, v.Attempt)
		}
		if value := load(v); uint64(len(value)) == v.Size {
			pieces = append(pieces, rest[:gap], value)
		} else {
			pieces, missing = append(pieces, rest[:gap-v.Head]), missing+1
		}
		rest, from = rest[gap:], v.Offset+v.Size
	}
	expanded = slices.Concat(append(pieces, rest)...)
	if writes := expanded[len(pieces[0]):]; missing > 0 && len(writes) >= countOffset+4 {
		binary.LittleEndian.PutUint32(writes[countOffset:], binary.LittleEndian.Uint32(writes[countOffset:])-uint32(missing))
	}
	return expanded, missing, nil
}

// countOffset is where a write set has the number of its writes; see storage.WriteSet.
const countOffset = 8

func appendStaged(dst []byte, values []StagedValue) []byte {
	dst = binary.AppendUvarint(dst, uint64(len(values)))
	for _, v := range values {
		for _, n := range []uint64{v.Offset, v.Size, v.Head, v.Index} {
			dst = binary.AppendUvarint(dst, n)
		}
		for _, b := range [][]byte{v.Lock, v.Attempt.Append(nil)} {
			dst = append(binary.AppendUvarint(dst, uint64(len(b))), b...)
		}
	}
	return dst
}

func (d *decoder) staged() (values []StagedValue) {
	for n := d.uvarint(); n > 0 && !d.damaged; n-- {
		v := StagedValue{Offset: d.uvarint(), Size: d.uvarint(), Head: d.uvarint(), Index: d.uvarint(), Lock: d.bytes()}
		var err error
		v.Attempt, err = ids.ParseAttempt(d.bytes())
		values, d.damaged = append(values, v), d.damaged || err != nil
	}
	return values
}

package logentry

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// StagedValue refers to a value that a transaction's Prepare has already replicated in its lock record.
type StagedValue struct {
	Offset, Size uint64 // in the complete write set
	Index        uint64 // among the values of the lock record
	// Lock and Attempt are the key of that record.
	Lock    []byte
	Attempt ids.Attempt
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

// Expand converts the data of a StagedSteps entry into that of a LeaseSteps entry, with the values that load returns.
func Expand(data []byte, load func(StagedValue) ([]byte, error)) ([]byte, error) {
	h, rest, err := Decode(data)
	if err != nil {
		return nil, err
	}
	h.Kind = LeaseSteps
	pieces, from := [][]byte{h.Append(nil)}, uint64(0)
	for _, v := range h.Staged {
		value, err := load(v)
		if err != nil {
			return nil, err
		}
		gap := v.Offset - from
		if gap > uint64(len(rest)) || uint64(len(value)) != v.Size {
			return nil, fmt.Errorf("staged value %d of transaction %v does not fit its entry", v.Index, v.Attempt)
		}
		pieces, rest, from = append(pieces, rest[:gap], value), rest[gap:], v.Offset+v.Size
	}
	return slices.Concat(append(pieces, rest)...), nil
}

func appendStaged(dst []byte, values []StagedValue) []byte {
	dst = binary.AppendUvarint(dst, uint64(len(values)))
	for _, v := range values {
		for _, n := range []uint64{v.Offset, v.Size, v.Index} {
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
		v := StagedValue{Offset: d.uvarint(), Size: d.uvarint(), Index: d.uvarint(), Lock: d.bytes()}
		var err error
		v.Attempt, err = ids.ParseAttempt(d.bytes())
		values, d.damaged = append(values, v), d.damaged || err != nil
	}
	return values
}

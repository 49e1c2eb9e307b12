package ids

import (
	"bytes"
	"encoding/binary"
)

// The system keys of leases. A lease's record and the spans in which it may have keys lie together, in the
// order of ids:
//
//	"lease/" id                   the record
//	"lease/" id "/span/" start    one for each span; start is addressed
//	"lease/" id "/ended/" number  the record of an incarnation that has ended, for backups
//
// The id's sign bit is flipped, so that negative ids come first.

const (
	leasePrefix    = "lease/"
	leaseSpanPart  = "/span/"
	leaseEndedPart = "/ended/"
	leaseKeyLen    = 1 + len(leasePrefix) + 8
)

// LeaseSpan holds the system keys of all leases. It must not be modified.
var LeaseSpan = Span{
	Start: append([]byte{SpaceSystem}, leasePrefix...),
	End:   append([]byte{SpaceSystem}, "lease0"...), // '0' follows '/'
}

// LeaseKey returns the system key of a lease's record.
func LeaseKey(id int64) []byte {
	k := make([]byte, 0, leaseKeyLen)
	k = append(k, LeaseSpan.Start...)
	return binary.BigEndian.AppendUint64(k, uint64(id)^1<<63)
}

// LeaseRecordSpan returns the span with the system keys of one lease: its record and its spans.
func LeaseRecordSpan(id int64) Span {
	start := LeaseKey(id)
	return Span{Start: start, End: append(bytes.Clone(start), leaseSpanPart[0]+1)}
}

// LeaseSpanKey returns the system key which records that a lease may have keys in the span that begins at
// start.
func LeaseSpanKey(id int64, start []byte) []byte {
	k := append(LeaseKey(id), leaseSpanPart...)
	return append(k, start...)
}

// EndedLeaseKey returns the system key of the record of a lease that has ended.
func EndedLeaseKey(id int64, incarnation uint64) []byte {
	k := append(LeaseKey(id), leaseEndedPart...)
	return binary.BigEndian.AppendUint64(k, incarnation)
}

// IsEndedLeaseKey reports whether a key in LeaseSpan is a result of EndedLeaseKey. ParseLeaseKey rejects those.
func IsEndedLeaseKey(key []byte) bool {
	return len(key) > leaseKeyLen && bytes.HasPrefix(key[leaseKeyLen:], []byte(leaseEndedPart))
}

// ParseLeaseKey splits a system key of a lease. start is nil for a record, else it aliases key. ok is false
// if the key has another form.
func ParseLeaseKey(key []byte) (id int64, start []byte, ok bool) {
	if len(key) < leaseKeyLen || !bytes.HasPrefix(key, LeaseSpan.Start) {
		return 0, nil, false
	}
	id = int64(binary.BigEndian.Uint64(key[leaseKeyLen-8:]) ^ 1<<63)
	rest := key[leaseKeyLen:]
	if len(rest) == 0 {
		return id, nil, true
	}
	if !bytes.HasPrefix(rest, []byte(leaseSpanPart)) || len(rest) == len(leaseSpanPart) {
		return 0, nil, false
	}
	return id, rest[len(leaseSpanPart):], true
}

package archive

import (
	"bytes"
	"encoding/binary"
	"maps"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
)

// A summary tells a restore what it must know of the pieces that it does not read. It is encoded as
//
//	1  uvarint(bytes)  varint(keys)  { varint(lease ID - previous ID)  uvarint(from)  uvarint(until) } …
const (
	summaryFormat = 1
	// summaryBytesMax keeps a summary within one message between nodes. A larger one is omitted.
	summaryBytesMax = 8 << 20
	// summariesBytesMax bounds the large summaries of one backup. They name every lease since the previous backup,
	// however brief, and servers and restores hold many manifests in memory.
	summariesBytesMax = 16 << 20
	// summarySmallBytes is the size up to which a summary is always kept. It adds little to its piece's other fields.
	summarySmallBytes = 128
)

type summary struct {
	bytes  int64  // of the keys and values of all versions
	keys   int64  // net change in the number of live keys
	leases []byte // encoded; see eachLease
}

// attachment bounds the revisions at which keys of a piece are attached to a lease: from the first, and before
// the second. until is 0 if a key is still attached at the end of the piece.
type attachment struct{ from, until ids.Revision }

func (a attachment) contains(r ids.Revision) bool {
	return a.from <= r && (a.until == 0 || r < a.until)
}

// summarizer computes the summary of a piece from its events.
type summarizer struct {
	base        ids.Revision // Piece.From
	bytes, keys int64
	leases      map[int64]attachment

	key     []byte       // of the previous event
	rev     ids.Revision // of the previous event
	existed bool         // judging by that event, the key was live at the base
}

func (s *summarizer) add(ev *kvevent.Event) {
	s.bytes += int64(len(ev.Key) + len(ev.Value))
	until := s.rev
	if !bytes.Equal(s.key, ev.Key) {
		s.key, s.existed, until = append(s.key[:0], ev.Key...), false, 0
		if !ev.Tombstone {
			s.keys++
		}
	}
	if s.existed { // only the oldest version counts
		s.keys++
	}
	if s.existed = s.base > 0 && (ev.Tombstone || ev.Create <= s.base); s.existed {
		s.keys--
	}
	s.rev = ev.Rev
	if ev.Lease == 0 || ev.Tombstone || until == ev.Rev {
		return
	}
	a := attachment{ev.Rev, until}
	if old, ok := s.leases[ev.Lease]; ok {
		a = attachment{min(a.from, old.from), max(a.until, old.until)}
		if until == 0 || old.until == 0 {
			a.until = 0
		}
	}
	s.leases[ev.Lease] = a
}

// encode returns the value of Piece.Summary.
func (s *summarizer) encode() []byte {
	out := binary.AppendVarint(binary.AppendUvarint([]byte{summaryFormat}, uint64(s.bytes)), s.keys)
	previous := int64(0)
	for _, id := range slices.Sorted(maps.Keys(s.leases)) {
		a := s.leases[id]
		out = binary.AppendVarint(out, id-previous) // may overflow; the reader's sum overflows back
		out = binary.AppendUvarint(binary.AppendUvarint(out, uint64(a.from)), uint64(a.until))
		previous = id
	}
	if len(out) > summaryBytesMax {
		return nil
	}
	return out
}

// summaryBudget counts the bytes of the large summaries of a backup.
type summaryBudget int

// admit counts the summary of a piece, or removes it if it does not fit. A restore then has to read more.
func (b *summaryBudget) admit(p *Piece) {
	switch n := summaryBudget(len(p.Summary)); {
	case n <= summarySmallBytes:
	case *b+n > summariesBytesMax:
		p.Summary = nil
	default:
		*b += n
	}
}

// summary decodes the summary of a piece. ok is false if it has none that this release can read.
func (p *Piece) summary() (s summary, ok bool) {
	if len(p.Summary) == 0 || p.Summary[0] != summaryFormat {
		return s, false
	}
	r := bytes.NewBuffer(p.Summary[1:])
	size, err := binary.ReadUvarint(r)
	if err == nil {
		s.keys, err = binary.ReadVarint(r)
	}
	s.bytes, s.leases = int64(size), r.Bytes()
	return s, err == nil
}

// eachLease calls fn for the leases that keys of the piece are attached to. ok is false if the list is malformed.
func (s summary) eachLease(fn func(id int64, a attachment)) (ok bool) {
	id := int64(0)
	for r := bytes.NewBuffer(s.leases); r.Len() > 0; {
		delta, err1 := binary.ReadVarint(r)
		from, err2 := binary.ReadUvarint(r)
		until, err3 := binary.ReadUvarint(r)
		if err1 != nil || err2 != nil || err3 != nil {
			return false
		}
		id += delta
		fn(id, attachment{ids.Revision(from), ids.Revision(until)})
	}
	return true
}

package rangestats

import (
	"bytes"
	"encoding/binary"
	"errors"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A table is too large to write with every batch. It is stored as a checkpoint, a journal of the buckets that have
// changed since, and a trailer on the record of the applied index, which each batch writes anyway:
//
//	record 0    end of the span, then { shared prefix length, rest of start, fields } for each bucket
//	record 1…n  { bucket index, fields } …
//	trailer     format, n, { bucket index, fields } …
//
// Numbers are uvarints, and strings follow their length. Whatever sets the applied index without maintaining the
// table, such as an earlier release, drops the trailer and thereby invalidates the records.
const (
	format = 1
	// trailerBucketsMax is the number of changed buckets above which they move from the trailer to the journal.
	trailerBucketsMax = 4
)

type journal struct {
	dirty   []*bucket // changed since the last record
	records uint64    // after the checkpoint
	room    int       // bytes until the journal is as large as the checkpoint; at 0 or less, a checkpoint is due
}

// Save appends the trailer to dst, and may pass one record to set, which must copy it. The caller commits both with
// exactly the writes that the table has counted. owed says that the replica has garbage to collect.
func (t *Table) Save(dst []byte, owed bool, set func(number uint64, record []byte)) []byte {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.owed = owed
	if n := len(dst); t.room <= 0 || len(t.dirty) > trailerBucketsMax {
		if t.room <= 0 {
			dst = t.appendCheckpointLocked(dst)
			t.records, t.room = 0, len(dst)-n
		} else {
			dst = t.appendDirty(dst)
			t.records, t.room = t.records+1, t.room-(len(dst)-n)
		}
		set(t.records, dst[n:])
		for _, b := range t.dirty {
			b.dirty = false
		}
		clear(t.dirty)
		dst, t.dirty = dst[:n], t.dirty[:0]
	}
	return t.appendDirty(binary.AppendUvarint(append(dst, format), t.records))
}

func (t *Table) appendCheckpointLocked(dst []byte) []byte {
	dst = appendString(dst, t.span.End)
	var last []byte
	for _, b := range t.buckets {
		n := sharedLen(last, b.start)
		dst, last = b.appendFields(appendString(binary.AppendUvarint(dst, uint64(n)), b.start[n:])), b.start
	}
	return dst
}

func (j *journal) appendDirty(dst []byte) []byte {
	for _, b := range j.dirty {
		dst = b.appendFields(binary.AppendUvarint(dst, uint64(b.index)))
	}
	return dst
}

func (b *bucket) fields() [6]*int64 {
	return [...]*int64{&b.flags, &b.Keys, &b.Bytes, &b.Live, &b.scanned, (*int64)(&b.changed)}
}

func (b *bucket) appendFields(dst []byte) []byte {
	for _, f := range b.fields() {
		dst = binary.AppendUvarint(dst, uint64(*f))
	}
	return dst
}

func appendString(dst, s []byte) []byte {
	return append(binary.AppendUvarint(dst, uint64(len(s))), s...)
}

var errUnusable = errors.New("unusable statistics")

// Load reads the table of a span. get returns a record, or nil if it is missing. If the stored table is absent,
// malformed or that of another span, the result is Unknown. Errors are those of get.
func Load(span ids.Span, trailer []byte, get func(number uint64) ([]byte, error)) (*Table, error) {
	buckets, err := load(span, decoder{rest: trailer}, get)
	switch {
	case errors.Is(err, errUnusable):
		return Unknown(span), nil
	case err != nil:
		return nil, err
	}
	return newTable(span, buckets), nil
}

func load(span ids.Span, trailer decoder, get func(uint64) ([]byte, error)) (buckets []*bucket, _ error) {
	if trailer.number() != format {
		return nil, errUnusable
	}
	for i, last := uint64(0), trailer.number(); i <= last; i++ {
		record, err := get(i)
		if err != nil {
			return nil, err
		}
		d := decoder{rest: record, bad: len(record) == 0}
		if i == 0 {
			buckets = d.checkpoint(span)
		}
		if d.updates(buckets); d.bad {
			return nil, errUnusable
		}
	}
	if trailer.updates(buckets); trailer.bad {
		return nil, errUnusable
	}
	return buckets, nil
}

// decoder reads one record. Once bad is set, it stays set.
type decoder struct {
	rest []byte
	bad  bool
}

func (d *decoder) require(ok bool) bool {
	d.bad = d.bad || !ok
	return !d.bad
}

func (d *decoder) number() uint64 {
	v, n := binary.Uvarint(d.rest)
	if d.require(n > 0) {
		d.rest = d.rest[n:]
	}
	return v
}

func (d *decoder) string() (s []byte) {
	if n := d.number(); d.require(n <= uint64(len(d.rest))) {
		s, d.rest = d.rest[:n], d.rest[n:]
	}
	return s
}

func (d *decoder) fields(b *bucket) *bucket {
	for _, f := range b.fields() {
		*f = int64(d.number())
	}
	return b
}

func (d *decoder) checkpoint(span ids.Span) (buckets []*bucket) {
	d.require(bytes.Equal(d.string(), span.End))
	for last := []byte(nil); len(d.rest) > 0 && !d.bad; {
		if n := d.number(); d.require(n <= uint64(len(last))) {
			start := append(last[:n:n], d.string()...)
			d.require(bytes.Compare(last, start) < 0 && span.Contains(start))
			buckets, last = append(buckets, d.fields(&bucket{start: start})), start
		}
	}
	d.require(len(buckets) > 0 && bytes.Equal(buckets[0].start, span.Start))
	return buckets
}

func (d *decoder) updates(buckets []*bucket) {
	for len(d.rest) > 0 && !d.bad {
		if i := d.number(); d.require(i < uint64(len(buckets))) {
			d.fields(buckets[i])
		}
	}
}

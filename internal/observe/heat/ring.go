package heat

import (
	"slices"
	"sync"
)

const (
	minute = 60
	hour   = 60 * minute
	day    = 24 * hour
)

// level says how fine a column is. The widest level counts whose after has passed for the whole slot of time
// that the column lies in.
type level struct {
	width   int64 // of a slot, in seconds
	after   int64
	buckets int
}

// levels make 131 columns of a minute, 138 of ten minutes and 314 of an hour at most.
var levels = [...]level{
	{width: minute, after: 0, buckets: 512},
	{width: 10 * minute, after: 2 * hour, buckets: 512},
	{width: hour, after: day, buckets: 256},
}

// keptFor is how long a Ring keeps a column.
const keptFor = 14 * day

// bucketBytes is how many bytes a bucket may take on average. If the keys are too long for that, the column
// gets fewer buckets. So a Ring has at most (131+138) × 512 × 28 + 314 × 256 × 28 bytes, which are 6 MB.
const bucketBytes = 28

// Ring holds the columns of the last two weeks, without overlaps and in the order of time. Older ones are
// coarser. Its methods may be called concurrently.
type Ring struct {
	mu struct {
		sync.Mutex
		columns []packed
	}
}

// packed is an encoded Column. Its bytes do not change.
type packed struct {
	from, to, revision int64
	buckets            int
	data               []byte
}

func (p *packed) fits(l level) bool {
	return p.buckets <= l.buckets && (len(p.data) <= l.buckets*bucketBytes || p.buckets == 1)
}

// Add adds the newest column.
func (r *Ring) Add(c Column) {
	r.mu.Lock()
	defer r.mu.Unlock()
	columns := r.mu.columns
	for n := len(columns); n > 0 && columns[n-1].from >= c.To; n-- {
		columns = columns[:n-1] // the clock was ahead of the time, and has been set
	}
	if n := len(columns); n > 0 {
		c.From = max(c.From, columns[n-1].to)
	}
	c.To = max(c.To, c.From+1) // a node may live for less than a second
	r.mu.columns = condense(append(columns, pack(&c, levels[0].buckets)), c.To)
}

// End returns when the newest column ends, if there is one.
func (r *Ring) End() (unix int64, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if n := len(r.mu.columns); n > 0 {
		return r.mu.columns[n-1].to, true
	}
	return 0, false
}

// condense joins the columns that are so old that they share a slot, and drops those that are too old.
func condense(columns []packed, now int64) []packed {
	out := columns[:0]
	for i := 0; i < len(columns); {
		first := columns[i]
		l := levelOf(first.from, now)
		n := 1
		for i+n < len(columns) && columns[i+n].from/l.width == first.from/l.width {
			n++
		}
		switch {
		case first.to <= now-keptFor:
			n = 1
		case n == 1 && first.fits(l):
			out = append(out, first)
		default:
			sum := Sum(unpack(columns[i:i+n]), l.buckets)
			out = append(out, pack(&sum, l.buckets))
		}
		i += n
	}
	clear(columns[len(out):])
	return out
}

func levelOf(from, now int64) level {
	l := levels[0]
	for _, next := range levels[1:] {
		if end := (from/next.width + 1) * next.width; end <= now-next.after {
			l = next
		}
	}
	return l
}

// pack encodes a column, with fewer buckets if they are too many or too large.
func pack(c *Column, buckets int) packed {
	b := slices.Clone(c.Buckets)
	for most := buckets; ; most = len(b) * 3 / 4 {
		b = reduce(b, most)
		p := packed{from: c.From, to: c.To, revision: c.Revision, buckets: len(b)}
		p.data = appendBuckets(nil, b)
		if p.fits(level{buckets: buckets}) {
			p.data = slices.Clone(p.data) // without what it has grown by
			return p
		}
	}
}

func unpack(columns []packed) []Column {
	out := make([]Column, 0, len(columns))
	for _, p := range columns {
		b, err := readBuckets(p.data)
		if err != nil {
			continue // Parse has read it before
		}
		out = append(out, Column{From: p.from, To: p.to, Revision: p.revision, Buckets: b})
	}
	return out
}

// between returns the columns that overlap a span of time.
func (r *Ring) between(from, to int64) []packed {
	r.mu.Lock()
	defer r.mu.Unlock()
	outside := func(p packed) bool { return p.to <= from || p.from >= to }
	return slices.DeleteFunc(slices.Clone(r.mu.columns), outside)
}

// Columns returns the columns that overlap a span of time, in Unix seconds.
func (r *Ring) Columns(from, to int64) []Column { return unpack(r.between(from, to)) }

package heat

import (
	"math"
	"slices"
	"strings"
)

// piece is a number of requests for keys somewhere in [start, end). An end of "" means no end.
type piece struct {
	start, end string
	counts     Counts
}

// lay divides the load among the keys that were noted, and appends the pieces. What was not noted lies
// anywhere in the range.
func (l *Load) lay(pieces []piece, notes *[kinds][]note) []piece {
	if l.Counts == (Counts{}) {
		return pieces
	}
	var rest Counts
	for kind, n := range l.Counts {
		if n == 0 {
			continue
		}
		from, weight := kind, func(n *note) uint64 { return n.stands }
		if kind == Bytes {
			from, weight = Writes, func(n *note) uint64 { return n.bytes }
		}
		var of []note
		if notes != nil {
			of = notes[from]
		}
		noted := divide(n, len(of), func(i int) uint64 { return weight(&of[i]) }, func(i int, part uint64) {
			p := piece{start: of[i].start, end: of[i].end}
			p.counts[kind] = part
			pieces = append(pieces, p)
		})
		if !noted {
			rest[kind] = n
		}
	}
	if rest != (Counts{}) {
		p := piece{counts: rest}
		if !l.Span.Empty() {
			p.start, p.end = startOf(l.Span), endOf(l.Span)
		}
		pieces = append(pieces, p)
	}
	return pieces
}

// lay makes buckets of pieces, with a border wherever a piece begins or ends. A piece that covers several
// buckets is divided evenly among them.
func lay(pieces []piece) []Bucket {
	borders := make([]string, 1, 2*len(pieces)+1) // with ""
	for i := range pieces {
		borders = append(borders, pieces[i].start)
		if end := pieces[i].end; end != "" && (i+1 == len(pieces) || pieces[i+1].start != end) {
			borders = append(borders, end)
		}
	}
	slices.Sort(borders)
	borders = slices.Compact(borders)
	b := make([]Bucket, len(borders))
	for i, key := range borders {
		b[i].Start = key
	}
	// First each bucket gets the difference to the one before. The differences may be negative; unsigned
	// numbers add up to the right sums all the same.
	last, at := "", 0 // the end of the piece before, and its place in borders
	for i := range pieces {
		p := &pieces[i]
		from, to := at, len(b)
		if p.start != last {
			from = find(borders, p.start)
		}
		if p.end != "" {
			last, at = p.end, find(borders, p.end)
			to = max(at, from+1) // both may have been shortened to the same key
		}
		for k, n := range p.counts {
			each, more := n/uint64(to-from), n%uint64(to-from)
			b[from].Counts[k] += each + 1
			b[from+int(more)].Counts[k]--
			if to < len(b) {
				b[to].Counts[k] -= each
			}
		}
	}
	for i := 1; i < len(b); i++ {
		b[i].Counts.add(&b[i-1].Counts)
	}
	return b
}

func find(borders []string, key string) int {
	i, _ := slices.BinarySearch(borders, key)
	return i
}

// tidy moves the borders of buckets without requests to those of directories, as far as no request is in the
// way. So the buckets of a busy directory begin and end with it, in all columns of all nodes.
func tidy(b []Bucket) []Bucket {
	out := b[:0]
	for i := range b {
		if b[i].Counts != (Counts{}) {
			out = append(out, b[i])
			continue
		}
		start, end := b[i].Start, ""
		if i+1 < len(b) {
			end = b[i+1].Start
		}
		if dir := start[:strings.LastIndexByte(start, '/')+1]; dir != "" {
			if over := afterPrefix(dir); over > start && (end == "" || over <= end) {
				start = over
			}
		}
		if dir := end[:strings.LastIndexByte(end, '/')+1]; dir != "" && dir >= start {
			end = dir
			b[i+1].Start = dir
		}
		if start != end || i+1 == len(b) {
			out = append(out, Bucket{Start: start})
		}
	}
	return out
}

// reduce joins the lightest neighbours until there are at most most buckets. Borders high up in the tree of
// directories are worth more than others. It changes b.
func reduce(b []Bucket, most int) []Bucket {
	if len(b) <= most {
		return b
	}
	var total Counts
	for i := range b {
		total.add(&b[i].Counts)
	}
	weight, worth := make([]float64, len(b)), make([]float64, len(b))
	for i := range b {
		weight[i] = share(&b[i].Counts, &total)
		worth[i] = borderWorth(b[i].Start)
	}
	// Each round joins about as many pairs as are too many, but no more than two buckets at a time.
	costs, sorted := make([]float64, len(b)), make([]float64, 0, len(b))
	for len(b) > most {
		for i := 1; i < len(b); i++ {
			costs[i] = (weight[i-1] + weight[i] + 1e-9) * worth[i]
		}
		if weight[0] == 0 && weight[1] > 0 { // or the first requests would seem to be for the first key, and its range
			costs[1] = math.Inf(1)
		}
		sorted = append(sorted[:0], costs[1:len(b)]...)
		slices.Sort(sorted)
		surplus := len(b) - most
		limit, n, joined := sorted[surplus-1], 1, false
		for i := 1; i < len(b); i++ {
			if joined = !joined && surplus > 0 && costs[i] <= limit; joined {
				b[n-1].Counts.add(&b[i].Counts)
				weight[n-1] += weight[i]
				surplus--
				continue
			}
			b[n], weight[n], worth[n] = b[i], weight[i], worth[i]
			n++
		}
		b = b[:n]
	}
	return b
}

// share returns the sum of a bucket's shares of each kind.
func share(c, total *Counts) (sum float64) {
	for k, n := range c {
		if n > 0 {
			sum += float64(n) / float64(total[k])
		}
	}
	return sum
}

// borderWorth returns what a border is worth. It is a quarter for each directory further down.
func borderWorth(key string) float64 {
	depth := strings.Count(key, "/")
	if strings.HasSuffix(key, "/") {
		depth--
	}
	return 1 / float64(uint64(1)<<(2*min(depth, 8)))
}

// Sum joins columns that follow each other.
func Sum(columns []Column, buckets int) Column {
	sum := Column{}
	var pieces []piece
	for i := range columns {
		c := &columns[i]
		if i == 0 {
			sum.From, sum.Revision = c.From, c.Revision
		}
		sum.To = max(sum.To, c.To)
		pieces = c.pieces(pieces)
	}
	sum.Buckets = reduce(lay(pieces), buckets)
	return sum
}

// pieces appends the buckets of a column as pieces.
func (c *Column) pieces(to []piece) []piece {
	for i, b := range c.Buckets {
		p := piece{start: b.Start, counts: b.Counts}
		if i+1 < len(c.Buckets) {
			p.end = c.Buckets[i+1].Start
		}
		to = append(to, p)
	}
	return to
}

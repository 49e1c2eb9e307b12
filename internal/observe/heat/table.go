package heat

import (
	"slices"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Merge combines the nodes' request counts into one heat map. req must have been passed to Complete. Merge sets only
// the start key of each row, and the caller fills in the rest.
func Merge(req *pontoonpb.HeatRequest, nodes []*pontoonpb.HeatNode) *pontoonpb.HeatResponse {
	t := table{columns: columnsOf(req)}
	start, end := Keys(req)
	t.rows = rowsOf(nodes, start, end, int(req.Rows))
	t.cells = make([]float64, len(t.rows)*len(t.columns))
	t.known = make([]bool, len(t.columns))
	t.borders = slices.Clone(t.rows)
	if start != "" {
		t.borders, t.before = slices.Insert(t.borders, 0, ""), 1
	}
	if end != "" {
		t.borders = append(t.borders, end)
	}
	for _, n := range nodes {
		t.add(n)
	}
	out := &pontoonpb.HeatResponse{Columns: t.columns, Heat: make([]float32, len(t.cells))}
	for _, start := range t.rows {
		out.Rows = append(out.Rows, &pontoonpb.HeatRow{Start: []byte(start)})
	}
	for i, v := range t.cells {
		out.Heat[i] = float32(v)
		if !t.known[i%len(t.columns)] {
			out.Heat[i] = -1
		}
	}
	for i, prefix := range Prefixes(out, Prefix(start, end)) {
		out.Rows[i].Prefix = []byte(prefix)
	}
	return out
}

func columnsOf(req *pontoonpb.HeatRequest) (out []*pontoonpb.HeatColumn) {
	width := widthOf(req)
	for from := req.FromUnix / width * width; from < req.ToUnix; from += width {
		out = append(out, &pontoonpb.HeatColumn{FromUnix: from, ToUnix: min(from+width, req.ToUnix)})
	}
	return out
}

// piecesMax bounds the memory that rowsOf needs.
const piecesMax = 16384

// rowsOf divides [start, end) into no more than most rows, and returns their start keys. The rows get about equally
// many requests, as far as the boundaries of key directories allow.
func rowsOf(nodes []*pontoonpb.HeatNode, start, end string, most int) (rows []string) {
	// This empty piece only makes sure that there are boundaries at start and end.
	pieces := []piece{{start: start, end: end}}
	for _, n := range nodes {
		for _, c := range n.Columns {
			if len(pieces) > piecesMax {
				sum := Column{Buckets: reduce(lay(pieces), piecesMax/8)}
				pieces = sum.pieces(append(pieces[:0], piece{start: start, end: end}))
			}
			for i, b := range c.Buckets {
				p := piece{start: string(b.Start), counts: Counts{b.Count}}
				if i+1 < len(c.Buckets) {
					p.end = string(c.Buckets[i+1].Start)
				}
				pieces = append(pieces, p)
			}
		}
	}
	b := slices.DeleteFunc(lay(pieces), func(b Bucket) bool {
		return b.Start < start || end != "" && b.Start >= end
	})
	for _, b := range reduce(b, most) {
		rows = append(rows, b.Start)
	}
	return rows
}

// table is a HeatResponse that is being made.
type table struct {
	columns []*pontoonpb.HeatColumn
	rows    []string  // the start key of each row
	cells   []float64 // requests per second, row after row
	known   []bool    // by column: some node has data for its time
	// borders are the start keys of the rows, plus an entry each for the keys before and after the table, if there are
	// any. before is the number of entries that precede the rows.
	borders []string
	before  int
}

// add adds a node's request counts. If the node has data for only a part of a column's time, its rate in that part
// stands for the whole column.
func (t *table) add(n *pontoonpb.HeatNode) {
	seconds := make([]float64, len(t.columns))
	t.each(n, func(_ *pontoonpb.HeatNodeColumn, at int, overlap float64) { seconds[at] += overlap })
	t.each(n, func(c *pontoonpb.HeatNodeColumn, at int, overlap float64) {
		t.known[at] = true
		if to := t.columns[at]; c.FromUnix <= to.FromUnix {
			to.Revision = max(to.Revision, c.Revision)
		}
		share := overlap / float64(c.ToUnix-c.FromUnix) / seconds[at]
		for i, b := range c.Buckets {
			if b.Count == 0 {
				continue
			}
			end := ""
			if i+1 < len(c.Buckets) {
				end = string(c.Buckets[i+1].Start)
			}
			t.spread(at, string(b.Start), end, float64(b.Count)*share)
		}
	})
}

// each calls f for each part of a node's columns that lies in one column of the table. overlap is in seconds.
func (t *table) each(n *pontoonpb.HeatNode, f func(c *pontoonpb.HeatNodeColumn, at int, overlap float64)) {
	for _, c := range n.Columns {
		for at, to := range t.columns {
			if overlap := min(c.ToUnix, to.ToUnix) - max(c.FromUnix, to.FromUnix); overlap > 0 {
				f(c, at, float64(overlap))
			}
		}
	}
}

// spread adds the heat of the keys in [start, end) evenly to the rows that have such keys.
func (t *table) spread(column int, start, end string, heat float64) {
	from, exact := slices.BinarySearch(t.borders, start)
	if !exact {
		from--
	}
	to := len(t.borders)
	if end != "" {
		to, _ = slices.BinarySearch(t.borders, end)
	}
	for i := from; i < to; i++ {
		if row := i - t.before; row >= 0 && row < len(t.rows) {
			t.cells[row*len(t.columns)+column] += heat / float64(to-from)
		}
	}
}

// Prefix returns what all keys in [start, end) begin with. An end of "" means no end.
func Prefix(start, end string) string {
	if end == "" {
		return ""
	}
	for n := len(start); ; n-- {
		if over := afterPrefix(start[:n]); over == "" || end <= over {
			return start[:n]
		}
	}
}

package heat

import (
	"errors"
	"fmt"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

// The bounds of a table, and its size if the request names none.
const (
	columnsMax, columnsDefault = 1000, 256
	rowsMax, rowsDefault       = 1000, 240
	sinceDefault               = 2 * hour
)

// foldWithin is how late a node may fold a minute. A table that ends now leaves out a minute that some nodes
// may not have folded yet.
const foldWithin = 5

// Complete fills in what a request leaves out, so that all nodes answer the same question. now is in Unix
// seconds. The error says what is wrong with the request.
func Complete(r *pontoonpb.HeatRequest, now int64) (*pontoonpb.HeatRequest, error) {
	r = proto.CloneOf(r)
	if _, known := pontoonpb.HeatKind_name[int32(r.Kind)]; !known {
		return nil, fmt.Errorf("unknown heat kind %d", r.Kind)
	}
	if r.FromUnix < 0 || r.ToUnix < 0 {
		return nil, errors.New("invalid negative time: expected seconds since 1970")
	}
	if r.ToUnix == 0 {
		r.ToUnix = (now - foldWithin) / minute * minute
	}
	if r.FromUnix == 0 {
		r.FromUnix = max(r.ToUnix-sinceDefault, 1)
	}
	if r.FromUnix >= r.ToUnix {
		return nil, fmt.Errorf("empty time range from %d to %d; new data becomes "+
			"visible after a minute", r.FromUnix, r.ToUnix)
	}
	if start, end := Keys(r); end != "" && end <= start {
		return nil, fmt.Errorf("empty key range from %q to %q", r.Key, r.RangeEnd)
	}
	r.Columns = atMost(r.Columns, columnsDefault, columnsMax)
	r.Rows = atMost(r.Rows, rowsDefault, rowsMax)
	if r.Prefixes > 0 {
		r.Rows = PrefixRows
	}
	return r, nil
}

func atMost(n, unset, most uint32) uint32 {
	if n == 0 {
		return unset
	}
	return min(n, most)
}

// Keys returns the first key of a request and the one at which it ends. An end of "" means no end.
func Keys(r *pontoonpb.HeatRequest) (start, end string) {
	start, end = string(r.Key), string(r.RangeEnd)
	switch {
	case end == "\x00":
		end = ""
	case end == "" && start != "":
		end = start + "\x00"
	}
	return start, end
}

// widths of a table's columns are multiples or parts of those that a Ring has.
var widths = []int64{
	minute, 2 * minute, 5 * minute, 10 * minute, 20 * minute, 30 * minute,
	hour, 2 * hour, 3 * hour, 4 * hour, 6 * hour, 12 * hour,
}

// widthOf returns how wide the columns of a table are. A column begins at a multiple of that.
func widthOf(r *pontoonpb.HeatRequest) int64 {
	fits := func(w int64) bool { return (r.ToUnix+w-1)/w-r.FromUnix/w <= int64(r.Columns) }
	for _, w := range widths {
		if fits(w) {
			return w
		}
	}
	days := int64(1)
	for !fits(days * day) {
		days *= 2
	}
	return days * day
}

// Answer returns what the node has counted, for Merge. The request has passed Complete. The answer has as few
// buckets as the table needs, and fewer if it would be larger than bytesMax.
func (r *Ring) Answer(req *pontoonpb.HeatRequest, bytesMax int) *pontoonpb.HeatNode {
	start, end := Keys(req)
	width, kind := widthOf(req), int(req.Kind)
	var columns, slot []Column
	join := func() {
		if len(slot) > 0 {
			columns = append(columns, Sum(slot, int(req.Rows)))
		}
		slot = slot[:0]
	}
	for _, p := range r.between(req.FromUnix, req.ToUnix) {
		for _, c := range unpack([]packed{p}) {
			if len(slot) > 0 && (c.To-1)/width != slot[0].From/width {
				join()
			}
			c.keep(kind, start, end)
			slot = append(slot, c)
		}
	}
	join()
	for most := int(req.Rows); ; most = most * 3 / 4 {
		node := &pontoonpb.HeatNode{}
		for i := range columns {
			columns[i].Buckets = reduce(columns[i].Buckets, max(most, 1))
			node.Columns = append(node.Columns, columns[i].message(kind))
		}
		if most <= 1 || proto.Size(node) <= bytesMax {
			return node
		}
	}
}

// keep drops all counts but those of one kind for keys in [start, end), and the borders that are not needed
// then.
func (c *Column) keep(kind int, start, end string) {
	out, outside := c.Buckets[:0], false
	for i, b := range c.Buckets {
		n := b.Counts[kind]
		b.Counts = Counts{}
		before := i+1 < len(c.Buckets) && c.Buckets[i+1].Start <= start
		if before || end != "" && b.Start >= end {
			if !outside {
				out = append(out, b)
			}
			outside = true
			continue
		}
		outside = false
		b.Counts[kind] = n
		out = append(out, b)
	}
	c.Buckets = out
}

func (c *Column) message(kind int) *pontoonpb.HeatNodeColumn {
	m := &pontoonpb.HeatNodeColumn{FromUnix: c.From, ToUnix: c.To, Revision: c.Revision}
	for _, b := range c.Buckets {
		m.Buckets = append(m.Buckets, &pontoonpb.HeatBucket{Start: []byte(b.Start), Count: b.Counts[kind]})
	}
	return m
}

package overview

import (
	"bytes"
	"cmp"
	"encoding/hex"
	"fmt"
	"iter"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/pontoon-kv/pontoon/internal/text/keynames"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	rowsUsual = 100
	rowsMax   = 500
)

// place is a range's position in a sorted list: by weight (the value that is sorted by), the greatest first, then by
// key.
type place struct {
	weight float64
	start  []byte
	id     ids.RangeID
	at     int // index in Cluster.Ranges
}

func comparePlaces(a, b place) int {
	return cmp.Or(cmp.Compare(b.weight, a.weight), bytes.Compare(a.start, b.start), cmp.Compare(a.id, b.id))
}

// String encodes the position as a page cursor, for RangesRequest.after.
func (a *place) String() string {
	return fmt.Sprintf("%x-%x-%x", math.Float64bits(a.weight), uint64(a.id), a.start)
}

func parsePlace(text string) (place, error) {
	parts := strings.Split(text, "-")
	if len(parts) == 3 {
		weight, err1 := strconv.ParseUint(parts[0], 16, 64)
		id, err2 := strconv.ParseUint(parts[1], 16, 64)
		start, err3 := hex.DecodeString(parts[2])
		if err1 == nil && err2 == nil && err3 == nil {
			return place{weight: math.Float64frombits(weight), id: ids.RangeID(id), start: start}, nil
		}
	}
	return place{}, status.Errorf(codes.InvalidArgument,
		"pontoon: invalid after %q: expected the next value of an earlier response", text)
}

// Rows returns a page of the ranges.
func Rows(s *State, q *pontoonpb.RangesRequest) (*pontoonpb.RangesResponse, error) {
	limit := int(min(cmp.Or(q.Limit, rowsUsual), rowsMax))
	if _, ok := pontoonpb.RangesRequest_Order_name[int32(q.Order)]; !ok {
		return nil, status.Errorf(codes.InvalidArgument, "pontoon: invalid range order %d", q.Order)
	}
	var after place
	if q.After != "" {
		var err error
		if after, err = parsePlace(q.After); err != nil {
			return nil, err
		}
	}
	out := &pontoonpb.RangesResponse{Leader: uint64(s.Leader)}
	j, want := s.newJudge(), s.newSearch(q.Search)
	matching := func(yield func(place) bool) {
		for i := range s.Cluster.Ranges {
			r := &s.Cluster.Ranges[i]
			p := place{start: r.Desc.Span.Start, id: r.Desc.ID, at: i}
			switch q.Order {
			case pontoonpb.RangesRequest_LOAD:
				if t, _ := j.look(r, j.spare(r)); t < leaderless {
					p.weight = cmp.Or(r.Cost, r.Writes+r.Reads)
				}
			case pontoonpb.RangesRequest_SIZE:
				p.weight = float64(r.Bytes)
			case pontoonpb.RangesRequest_PROBLEMS:
				t, _ := j.look(r, j.spare(r))
				p.weight = float64(t)
			}
			if q.Order == pontoonpb.RangesRequest_PROBLEMS && p.weight == 0 || !want.matches(r) {
				continue
			}
			if out.Total++; (q.After == "" || comparePlaces(after, p) < 0) && !yield(p) {
				return
			}
		}
	}
	page := first(matching, limit+1, comparePlaces)
	if len(page) > limit {
		page = page[:limit]
		out.Next = page[limit-1].String()
	}
	doing := map[ids.RangeID]string{}
	for _, p := range s.underWay() {
		doing[ids.RangeID(p.RangeId)] = p.Text
	}
	for _, p := range page {
		r := &s.Cluster.Ranges[p.at]
		t, missing := j.look(r, j.spare(r))
		row := &pontoonpb.RangeRow{
			Range: wire.DescriptorToProto(r.Desc), Leader: uint64(r.Leader), Bytes: r.Bytes,
			Writes: r.Writes, Reads: r.Reads, Cost: r.Cost,
			What: What(r.Desc), Problem: t.text(missing), Doing: doing[r.Desc.ID],
		}
		if t >= leaderless { // the last report predates the outage
			row.Leader, row.Writes, row.Reads, row.Cost = 0, 0, 0, 0
		}
		out.Ranges = append(out.Ranges, row)
	}
	return out, nil
}

// first returns the first n of all by an order. It never sorts more than 2n at once.
func first[T any](all iter.Seq[T], n int, compare func(a, b T) int) []T {
	var out []T
	cut := false // once set, nothing that sorts after out[n-1] can be in the result
	for v := range all {
		if cut && compare(v, out[n-1]) >= 0 {
			continue
		}
		if out = append(out, v); len(out) == 2*n {
			slices.SortFunc(out, compare)
			out, cut = out[:n], true
		}
	}
	slices.SortFunc(out, compare)
	return out[:min(n, len(out))]
}

// search finds ranges by what an operator types.
type search struct {
	text, lower string
	id          ids.RangeID
	node        ids.NodeID
	key, end    []byte // the span of addressed keys that begin with the text
}

func (s *State) newSearch(text string) *search {
	key := ids.UserKey([]byte(text)) // spaces count in a key
	text = strings.TrimSpace(text)
	q := &search{text: text, lower: strings.ToLower(text), key: key, end: keynames.EndOf(key)}
	if text == "" {
		return q
	}
	if id, err := strconv.ParseUint(text, 10, 64); err == nil {
		isRange := func(r balancer.Range) bool { return r.Desc.ID == ids.RangeID(id) }
		if slices.ContainsFunc(s.Cluster.Ranges, isRange) {
			q.id = ids.RangeID(id)
		}
	}
	for i := range s.Cluster.Nodes {
		if n := &s.Cluster.Nodes[i]; n.State != balancer.Gone && s.name(n.ID) == text {
			q.node = n.ID
		}
	}
	return q
}

func (q *search) matches(r *balancer.Range) bool {
	if q.text == "" || q.id != 0 && r.Desc.ID == q.id {
		return true
	}
	if q.node != 0 {
		_, there := r.Desc.On(q.node)
		return there
	}
	span := r.Desc.Span
	if q.id == 0 && span.Overlaps(ids.Span{Start: q.key, End: q.end}) { // the ID of a range is not meant as a key
		return true
	}
	return len(span.Start) > 0 && bytes.Contains(span.Start[1:], q.key[1:]) ||
		strings.Contains(strings.ToLower(What(r.Desc)), q.lower)
}

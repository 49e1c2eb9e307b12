package eval

import (
	"bytes"
	"slices"
	"sort"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Want is what a request needs to know of a span's live keys; each includes those before it.
type Want uint8

// The levels of detail that a request can need.
const (
	WantCount    Want = iota // how many there are
	WantVersions             // the keys and their versions, without values
	WantValues
)

// Observe is a span of which a request needs to know something.
type Observe struct {
	Span ids.Span
	Want Want
}

// Plan is what a request that is evaluated away from its ranges needs of them: what to lock, and what to see under the
// locks. Each list has disjoint spans of addressed keys, in key order.
type Plan struct {
	// Reads are compared or read and not written; Writes are put or deleted. Adjacent spans are merged.
	Reads, Writes []ids.Span
	// Observe covers Reads and Writes. An entry that is only counted lies within or outside of each
	// operation's span, so that counts add up.
	Observe []Observe
	// Blind are the deletes that need only a count. Nothing else in the request touches their keys, and the
	// client does not want to see them. A State that is a SpanDeleter may answer for exactly these spans.
	Blind []ids.Span
	// Historic are the request's Range operations at an explicit revision. They need no lock and no observation;
	// State.ScanAt answers them.
	Historic []*pb.RangeRequest
	// Named is set if a Range operation has an explicit revision, even a negative one. Evaluation then needs a Fresh
	// Env.
	Named bool
}

// PlanOf returns the plan of a *pb.TxnRequest or *pb.DeleteRangeRequest that was checked. Both branches
// count, whichever is taken.
func PlanOf(op proto.Message) Plan {
	var p planner
	switch r := op.(type) {
	case *pb.TxnRequest:
		p.txn(r)
	case *pb.DeleteRangeRequest:
		p.delete(r)
	}
	p.sweep()
	return p.plan
}

// WantsValue reports whether evaluation may read the value of an addressed key.
func (p *Plan) WantsValue(key []byte) bool {
	i := sort.Search(len(p.Observe), func(i int) bool { return bytes.Compare(key, p.Observe[i].Span.End) < 0 })
	return i < len(p.Observe) && p.Observe[i].Span.Contains(key) && p.Observe[i].Want == WantValues
}

// touch records that one operation of the request reads or writes a span.
type touch struct {
	span  ids.Span
	want  Want
	write bool
	blind bool // a delete that need not read its keys, if no other operation touches them
}

// planner collects the touches of a request, then sweeps over their bounds.
type planner struct {
	touches []touch
	plan    Plan
}

func (p *planner) add(key, rangeEnd []byte, t touch) {
	if t.span = ids.UserSpan(key, rangeEnd); t.span.Empty() {
		return
	}
	if len(rangeEnd) == 0 {
		// A single key is looked up, never counted.
		t.want, t.blind = max(t.want, WantVersions), false
	}
	p.touches = append(p.touches, t)
}

func wantIf(values bool) Want {
	if values {
		return WantValues
	}
	return WantVersions
}

func (p *planner) txn(r *pb.TxnRequest) {
	for _, c := range r.GetCompare() {
		p.add(c.Key, c.RangeEnd, touch{want: wantIf(c.Target == pb.Compare_VALUE)})
	}
	for _, ops := range [][]*pb.RequestOp{r.GetSuccess(), r.GetFailure()} {
		for _, op := range ops {
			switch o := op.Request.(type) {
			case *pb.RequestOp_RequestRange:
				p.read(o.RequestRange)
			case *pb.RequestOp_RequestPut:
				p.add(o.RequestPut.Key, nil,
					touch{want: wantIf(o.RequestPut.PrevKv || o.RequestPut.IgnoreValue), write: true})
			case *pb.RequestOp_RequestDeleteRange:
				p.delete(o.RequestDeleteRange)
			case *pb.RequestOp_RequestTxn:
				p.txn(o.RequestTxn)
			}
		}
	}
}

func (p *planner) read(r *pb.RangeRequest) {
	p.plan.Named = p.plan.Named || r.Revision != 0
	if r.Revision > 0 {
		p.plan.Historic = append(p.plan.Historic, r)
		return
	}
	q := PlanRange(r)
	if q.CountOnly {
		p.add(r.Key, r.RangeEnd, touch{want: WantCount})
	} else {
		p.add(r.Key, r.RangeEnd, touch{want: wantIf(q.WithValue)})
	}
}

func (p *planner) delete(r *pb.DeleteRangeRequest) {
	p.add(r.Key, r.RangeEnd, touch{want: wantIf(r.PrevKv), write: true, blind: !r.PrevKv})
}

// edges has, for each span boundary, the number of touches that begin there minus the number that end there.
type edges []int

func (e edges) add(from, to int) {
	e[from]++
	e[to]--
}

// sweep divides the key order at every bound of a touch, and determines what is wanted of each piece.
func (p *planner) sweep() {
	bounds := make([][]byte, 0, 2*len(p.touches))
	for i := range p.touches {
		bounds = append(bounds, p.touches[i].span.Start, p.touches[i].span.End)
	}
	slices.SortFunc(bounds, bytes.Compare)
	bounds = slices.CompactFunc(bounds, bytes.Equal)
	at := func(bound []byte) int {
		i, _ := slices.BinarySearchFunc(bounds, bound, bytes.Compare)
		return i
	}
	p.decideBlind(len(bounds), at)

	n := len(bounds)
	all, writes, versions, values := make(edges, n), make(edges, n), make(edges, n), make(edges, n)
	for i := range p.touches {
		t := &p.touches[i]
		from, to := at(t.span.Start), at(t.span.End)
		all.add(from, to)
		if t.write {
			writes.add(from, to)
		}
		switch t.want {
		case WantVersions:
			versions.add(from, to)
		case WantValues:
			values.add(from, to)
		}
	}
	touched, written, version, value := 0, 0, 0, 0
	for i := range bounds {
		touched, written, version, value = touched+all[i], written+writes[i], version+versions[i], value+values[i]
		if touched == 0 {
			continue
		}
		want := WantCount
		switch {
		case value > 0:
			want = WantValues
		case version > 0:
			want = WantVersions
		}
		p.piece(ids.Span{Start: bounds[i], End: bounds[i+1]}, want, written > 0)
	}
}

// decideBlind decides which deletes need only a count (Plan.Blind): those whose keys no other operation touches. The
// others need the keys' versions.
func (p *planner) decideBlind(bounds int, at func([]byte) int) {
	all := make(edges, bounds)
	for i := range p.touches {
		all.add(at(p.touches[i].span.Start), at(p.touches[i].span.End))
	}
	shared := make([]int, bounds+1) // how many of the pieces before the i-th are touched more than once
	touched := 0
	for i := range all {
		touched += all[i]
		shared[i+1] = shared[i]
		if touched > 1 {
			shared[i+1]++
		}
	}
	for i := range p.touches {
		t := &p.touches[i]
		if !t.blind {
			continue
		}
		if shared[at(t.span.Start)] == shared[at(t.span.End)] {
			t.want = WantCount
			p.plan.Blind = append(p.plan.Blind, t.span)
		}
	}
	slices.SortFunc(p.plan.Blind, func(a, b ids.Span) int { return bytes.Compare(a.Start, b.Start) })
}

// piece adds one piece to the plan's lists. Counted pieces stay as they are, others are merged with their
// neighbours.
func (p *planner) piece(span ids.Span, want Want, write bool) {
	if l := len(p.plan.Observe); l > 0 && want != WantCount && p.plan.Observe[l-1].Want == want &&
		bytes.Equal(p.plan.Observe[l-1].Span.End, span.Start) {
		p.plan.Observe[l-1].Span.End = span.End
	} else {
		p.plan.Observe = append(p.plan.Observe, Observe{Span: span, Want: want})
	}
	list := &p.plan.Reads
	if write {
		list = &p.plan.Writes
	}
	if l := len(*list); l > 0 && bytes.Equal((*list)[l-1].End, span.Start) {
		(*list)[l-1].End = span.End
	} else {
		*list = append(*list, span)
	}
}

package sequencer

import (
	"flag"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

var fenceSeedsFlag = flag.Uint64(
	"sequencer.fence.seeds", 1500, "schedules that TestFenceLosesNoRevision plays",
)

// fenceRun has one machine, and nodes that are never silent for long. Each node has two range leaders with up
// to two batches that wait for revisions, like those of package pipeline.
type fenceRun struct {
	rng     *rand.Rand
	now     time.Duration
	m       *Machine
	coming  uint64 // version of users and roles in the log
	nodes   [3]*fenceNode
	lost    int // revisions that no batch can use any more
	written int // revisions that were used
	below   int // revisions given out for something that the fence forbids
}

type fenceNode struct {
	x        *Exchanger
	requests []Request // on their way to the sequencer, in order
	answers  []fenceAnswer
	leaders  [2]*fenceLeader
	recheck  []*fenceLeader // a request of each was permitted by an old version
}

type fenceAnswer struct {
	seq uint64
	a   Answer
}

type fenceLeader struct {
	rng   ids.RangeID
	queue []uint64 // requests, as the versions that permitted them
	half  *fenceBatch
	open  []*fenceBatch
}

type fenceBatch struct {
	items []uint64
	dead  bool // taken back: its revisions are thrown away
}

func newFenceRun(seed uint64) *fenceRun {
	r := &fenceRun{rng: rand.New(rand.NewPCG(seed, 3)), coming: 1}
	p := servingPair(1 << 30)
	r.m = p.m[0]
	r.announce()
	for i := range r.nodes {
		n := &fenceNode{x: NewExchanger(ids.NodeID(i+1), 1)}
		for k := range n.leaders {
			n.leaders[k] = &fenceLeader{rng: ids.RangeID(10*i + k + 3)}
		}
		n.requests = append(n.requests, n.x.Open())
		r.nodes[i] = n
		r.serve(n)
		r.receive(n)
	}
	return r
}

func (r *fenceRun) announce() {
	r.m.Applied(r.now, r.m.term, nil, r.m.state, Fresh{Floor: -1, AuthRevision: r.coming})
}

// evaluate makes a batch of the requests that wait. Those that an old version permitted are checked again.
func (n *fenceNode) evaluate(rng *rand.Rand, l *fenceLeader) {
	if l.half != nil || len(l.open) >= 2 || len(l.queue) == 0 {
		return
	}
	k := min(1+rng.IntN(4), len(l.queue))
	var items []uint64
	for _, v := range l.queue[:k] {
		if v < n.x.AuthBar() {
			n.recheck = append(n.recheck, l)
		} else {
			items = append(items, v)
		}
	}
	l.queue = l.queue[k:]
	if len(items) > 0 {
		l.half = &fenceBatch{items: items}
	}
}

// join asks for the revisions of an evaluated batch.
func (r *fenceRun) join(n *fenceNode, l *fenceLeader) {
	b := l.half
	if b == nil {
		return
	}
	l.half = nil
	l.open = append(l.open, b)
	n.x.Join(r.now, exchange.Join{
		Range: l.rng, Term: 1, Proven: 1, Want: len(b.items), Auth: slices.Min(b.items),
		Done: func(res exchange.Result) { r.joined(l, b, res) },
	})
	r.deliver(n)
}

func (r *fenceRun) joined(l *fenceLeader, b *fenceBatch, res exchange.Result) {
	switch {
	case res.Err == nil && res.Fence > slices.Min(b.items):
		r.below++
	case res.Err == nil && b.dead:
		r.lost += len(b.items)
	case res.Err == nil:
		r.written += len(b.items)
		l.open = slices.DeleteFunc(l.open, func(o *fenceBatch) bool { return o == b })
	case !b.dead:
		// This batch and all behind it are evaluated again, in their order.
		i := slices.Index(l.open, b)
		var back []uint64
		for _, o := range l.open[i:] {
			o.dead = true
			back = append(back, o.items...)
		}
		l.open = l.open[:i]
		l.queue = append(back, l.queue...)
	}
}

func (r *fenceRun) deliver(n *fenceNode) {
	for _, d := range n.x.Take(nil) {
		d.Done(d.Result)
	}
}

func (r *fenceRun) serve(n *fenceNode) {
	if len(n.requests) == 0 {
		return
	}
	q := n.requests[0]
	n.requests = n.requests[1:]
	r.m.Submit(r.now, q, nil)
	n.answers = append(n.answers, fenceAnswer{q.Seq, r.m.Flush(r.now, nil)[0].Answer})
}

func (r *fenceRun) receive(n *fenceNode) {
	if len(n.answers) == 0 {
		return
	}
	a := n.answers[0]
	n.answers = n.answers[1:]
	session, _, _ := n.x.Session()
	n.x.Receive(session, a.seq, a.a)
	r.deliver(n)
}

func (r *fenceRun) step() {
	n := r.nodes[r.rng.IntN(3)]
	l := n.leaders[r.rng.IntN(2)]
	has := n.x.Fresh().AuthRevision // the node's copy of users and roles is as new as it has heard
	switch r.rng.IntN(9) {
	case 0:
		version := has // or that of another node, which permitted the request by an older copy
		if r.rng.IntN(3) == 0 {
			version = max(1, has) - 1
		}
		l.queue = append(l.queue, version)
	case 1:
		n.evaluate(r.rng, l)
	case 2:
		r.join(n, l)
	case 3:
		n.x.PromiseAuth(has)
		if q, ok := n.x.Next(false); ok {
			n.requests = append(n.requests, q)
		}
		r.deliver(n)
	case 4, 5:
		r.serve(n)
	case 6:
		r.receive(n)
	case 7:
		if k := len(n.recheck); k > 0 {
			n.recheck[k-1].queue = append(n.recheck[k-1].queue, r.coming)
			n.recheck = n.recheck[:k-1]
		}
	case 8:
		if r.m.fence.version == r.coming && r.rng.IntN(3) == 0 {
			r.coming++
			r.announce()
		}
	}
}

// TestFenceLosesNoRevision changes users and roles all the time while nodes write. As long as no node is
// silent, each revision that the sequencer gives out is used, and none is given out for what the fence
// forbids.
//
//longtest:search -sequencer.fence.seeds=1000
func TestFenceLosesNoRevision(t *testing.T) {
	written, changes := 0, uint64(0)
	for seed := range longtest.Seeds(*fenceSeedsFlag) {
		r := newFenceRun(seed)
		for range 4000 {
			r.step()
		}
		if r.lost+r.below > 0 {
			t.Fatalf("seed %d: %d revisions lost, %d given out below the fence", seed, r.lost, r.below)
		}
		written, changes = written+r.written, changes+r.coming
	}
	t.Logf("%d writes, %d changes", written, changes)
	if written < int(*fenceSeedsFlag)*10 || changes < *fenceSeedsFlag*4 {
		t.Error("the schedules do too little to prove anything")
	}
}

// TestFenceDoesNotWaitForTheDead: a node that has died makes no promise. The fence rises without it, and the
// requests of that node are refused if it comes back.
func TestFenceDoesNotWaitForTheDead(t *testing.T) {
	r := newFenceRun(1)
	ask := func(node int, seq, least uint64) Answer {
		id, epoch := r.nodes[node].x.session.id, r.nodes[node].x.session.epoch
		r.m.Submit(r.now, Request{
			Session: id, Epoch: epoch, Seq: seq, Wanted: 1, AuthLeast: least, AuthPromise: least,
		}, nil)
		return r.m.Flush(r.now, nil)[0].Answer
	}
	r.now += fenceWait
	if a := ask(0, 1, 1); a.AuthFence != 1 || a.AuthOld {
		t.Fatalf("the fence is at %d when all nodes know version 1", a.AuthFence)
	}
	r.coming = 5
	r.announce()
	if a := ask(0, 2, 5); a.AuthFence != 1 || a.AuthOld {
		t.Fatalf("the fence is at %d before all nodes have promised", a.AuthFence)
	}
	r.now += fenceWait
	if a := ask(0, 3, 5); a.AuthFence != 5 || a.AuthOld {
		t.Fatalf("the fence is at %d after %v", a.AuthFence, fenceWait)
	}
	before := r.m.counter
	if a := ask(1, 1, 4); !a.AuthOld || r.m.counter != before {
		t.Errorf("a silent node got revision %d for what was permitted by an old version", r.m.counter)
	}
}

// TestPromiseWaitsForOlderJoins: if not all joins that wait fit into a request, those behind it may still be
// permitted by an older version. So this request promises nothing new.
func TestPromiseWaitsForOlderJoins(t *testing.T) {
	r := newFenceRun(1)
	x := r.nodes[0].x
	for i := range 2 {
		x.Join(0, exchange.Join{
			Range: ids.RangeID(3 + i), Term: 1, Proven: 1, Want: wantedMax, Auth: 1, Done: func(exchange.Result) {},
		})
	}
	x.PromiseAuth(2)
	first, _ := x.Next(false)
	second, _ := x.Next(false)
	if first.AuthPromise != 0 || second.AuthPromise != 2 || second.AuthLeast != 1 {
		t.Errorf("requests promise %d and %d; the second one has joins of version %d",
			first.AuthPromise, second.AuthPromise, second.AuthLeast)
	}
}

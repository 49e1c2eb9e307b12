package library

import (
	"cmp"
	"context"
	"flag"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	"github.com/pontoon-kv/pontoon/multiraft/fsm"
)

var rounds = flag.Int("library.rounds", 12, "faults that TestLinearizable injects")

const (
	nodes      = 5
	groups     = 1000
	largeGroup = 1
	largeBytes = 200 << 20
)

// In the model, the input is the ID of an increment, or 0 for a read. An increment with an unknown outcome never
// returns, so it can take effect at any later point. settle supplies its output.
var model = porcupine.Model{
	Init: func() any { return State{} },
	Step: func(state, input, output any) (bool, any) {
		s := state.(State)
		if id := input.(uint64); id != 0 {
			s = State{Count: s.Count + 1, Last: id}
		}
		return output == s, s
	},
}

// settle gives each increment with an unknown outcome the only effect that it needs to have, or drops it. Otherwise the
// checker would try every subset of them. A count that no response shows goes to the earliest increment that none shows.
func settle(ops []porcupine.Operation) (settled []porcupine.Operation) {
	countOf, shown, highest := map[uint64]uint64{}, map[uint64]bool{}, uint64(0)
	for _, op := range ops {
		if s, ok := op.Output.(State); ok {
			countOf[s.Last], shown[s.Count], highest = s.Count, true, max(highest, s.Count)
		}
	}
	gap := uint64(0)
	for _, op := range slices.SortedFunc(slices.Values(ops), func(a, b porcupine.Operation) int { return cmp.Compare(a.Call, b.Call) }) {
		if id := op.Input.(uint64); op.Output == nil && id != 0 {
			count, ok := countOf[id]
			if !ok {
				for gap++; shown[gap]; gap++ {
				}
				count = gap
			}
			if count <= highest {
				op.Output = State{Count: count, Last: id}
			}
		}
		if op.Output != nil {
			settled = append(settled, op)
		}
	}
	return settled
}

type history struct {
	start          time.Time
	ids            atomic.Uint64
	known, unknown atomic.Int64
	mu             sync.Mutex
	ops            [groups + 1][]porcupine.Operation
}

// record tries a request once. It omits rejected increments, so the check fails if one is applied.
func (h *history) record(c *cluster, q Request) Response {
	if q.Op == "increment" {
		q.ID = h.ids.Add(1)
	}
	op := porcupine.Operation{Input: q.ID, Call: int64(time.Since(h.start)), Return: math.MaxInt64}
	r := c.try(q)
	switch {
	case r.Err == "":
		op.Output, op.Return = State{Count: r.State.Count, Last: r.State.Last}, int64(time.Since(h.start))
		h.known.Add(1)
	case r.Unknown:
		h.unknown.Add(1)
	default:
		time.Sleep(20 * time.Millisecond)
		return r
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.ops[q.Group] = append(h.ops[q.Group], op)
	return r
}

func (c *cluster) await(what string, done func() bool) {
	for end := time.Now().Add(patience); !c.Failed() && !done(); time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			c.Errorf("timed out waiting for %s", what)
		}
	}
}

func TestLinearizable(t *testing.T) {
	c, h := newCluster(t, nodes, false), &history{start: time.Now()}
	eachGroup(groups, func(g fsm.GroupID) {
		first := fsm.NodeID(g)
		c.create(g, 1+first%nodes, 1+(first+1)%nodes, 1+(first+2)%nodes)
	})
	c.await("the large state", func() bool {
		return h.record(c, Request{Op: "increment", Group: largeGroup, Bytes: 1 << 20}).State.Bytes >= largeBytes
	})

	ctx, stop := context.WithCancel(t.Context())
	var workers sync.WaitGroup
	defer func() { stop(); workers.Wait() }()
	repeat := func(n int, f func()) {
		for range n {
			workers.Go(func() {
				for ; ctx.Err() == nil && !t.Failed(); time.Sleep(10 * time.Millisecond) {
					f()
				}
			})
		}
	}
	repeat(32, func() {
		op := []string{"read", "increment"}[rand.N(2)]
		h.record(c, Request{Op: op, Group: pickGroup(), Bytes: rand.N(4096), Timeout: 2 * time.Second})
	})
	var moving [groups + 1]sync.Mutex
	var moves atomic.Int64
	repeat(8, func() {
		if g := pickGroup(); g != largeGroup && moving[g].TryLock() {
			defer moving[g].Unlock()
			c.moveReplica(g)
			moves.Add(1)
		}
	})
	workers.Go(func() { c.moveReplica(largeGroup) })
	for round := range *rounds {
		c.injectFault(round)
		ops, moved := h.known.Load(), moves.Load()
		c.await("progress", func() bool { return h.known.Load() >= ops+2*groups && moves.Load() > moved })
	}
	stop()
	workers.Wait()

	eachGroup(groups, func(g fsm.GroupID) {
		c.await("a final write", func() bool { return h.record(c, Request{Op: "increment", Group: g}).Err == "" })
		if r := c.compareReplicas(g); g == largeGroup && r.State.Bytes < largeBytes {
			t.Errorf("the large group has only %d bytes", r.State.Bytes)
		}
	})
	for g, ops := range h.ops[1:] {
		if result := porcupine.CheckOperationsTimeout(model, settle(ops), patience); result != porcupine.Ok {
			t.Fatalf("group %d: the history is %s: %+v", g+1, result, ops)
		}
	}
	t.Logf("%d operations, %d unknown outcomes, %d replica moves", h.known.Load(), h.unknown.Load(), moves.Load()+1)
}

// pickGroup favors a few groups, which then have concurrent requests and checkpoints while the others sleep.
func pickGroup() fsm.GroupID { return 1 + rand.N([]fsm.GroupID{20, groups}[rand.N(2)]) }

func (c *cluster) moveReplica(g fsm.GroupID) {
	voters := c.do(Request{Op: "read", Group: g}).Status.Voters
	to := 1 + rand.N[fsm.NodeID](nodes)
	for slices.Contains(voters, to) && !c.Failed() {
		to = 1 + to%nodes
	}
	c.do(Request{Op: "add", Group: g, Node: to})
	c.await("a removal", func() bool {
		c.do(Request{Op: "transfer", Group: g, Node: to})
		return c.try(Request{Op: "remove", Group: g, Node: voters[0]}).Err == ""
	})
}

// injectFault cycles through partitions of one and two nodes, and crashes of one and all nodes.
func (c *cluster) injectFault(round int) {
	crash := round%2 == 1
	victims := rand.Perm(nodes)[:[]int{1, 1, 2, nodes}[round%4]]
	for _, i := range victims {
		if id := fsm.NodeID(i + 1); crash {
			c.kill(id)
			defer c.start(id)
		} else {
			c.nodes[id].side.Store(1)
			defer c.nodes[id].side.Store(0)
		}
	}
	time.Sleep(time.Second + rand.N(3*time.Second))
}

func TestModelRejectsAnomalies(t *testing.T) {
	first := porcupine.Operation{Input: uint64(7), Output: State{Count: 1, Last: 7}, Call: 1, Return: 2}
	for name, second := range map[string]porcupine.Operation{
		"stale read":      {Input: uint64(0), Output: State{}},
		"lost write":      {Input: uint64(8), Output: State{Count: 1, Last: 8}},
		"duplicate write": {Input: uint64(0), Output: State{Count: 2, Last: 7}},
		"phantom write":   {Input: uint64(8), Output: State{Count: 3, Last: 8}},
	} {
		later := porcupine.Operation{Input: uint64(9), Call: 5, Return: math.MaxInt64}
		if second.Call, second.Return = 3, 4; porcupine.CheckOperations(model, settle([]porcupine.Operation{first, second, later})) {
			t.Errorf("the model accepts a %s", name)
		}
	}
}

func TestModelAcceptsManyUnknownOutcomes(t *testing.T) {
	var ops []porcupine.Operation
	for id := range int64(100) {
		ops = append(ops, porcupine.Operation{Input: uint64(1 + id), Call: id, Return: math.MaxInt64})
	}
	ops = append(ops, porcupine.Operation{Input: uint64(0), Output: State{Count: 40, Last: 3}, Call: 100, Return: 101})
	if result := porcupine.CheckOperationsTimeout(model, settle(ops), patience); result != porcupine.Ok {
		t.Errorf("the history is %s", result)
	}
}

package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

const (
	stateUp       = pontoonpb.NodeState_NODE_UP
	stateDraining = pontoonpb.NodeState_NODE_DRAINING
	stateLeaving  = pontoonpb.NodeState_NODE_LEAVING
	stateGone     = pontoonpb.NodeState_NODE_GONE
)

// nodeStates has the states of the nodes by their indexes, which begin at 1.
type nodeStates [7]pontoonpb.NodeState

// stateCall is an operator's request without force, and its result.
type stateCall struct {
	through int
	nodes   []int
	state   pontoonpb.NodeState
	err     error
}

func (c stateCall) String() string {
	return fmt.Sprintf("\n%v %v through %d: %v", c.state, c.nodes, c.through, c.err)
}

// stateOperators are the operators of TestConcurrentNodeChanges.
type stateOperators struct {
	*Cluster
	dead int // a node that has failed for good, or 0

	mu  sync.Mutex
	rng *rand.Rand // guarded by mu
}

// TestConcurrentNodeChanges has several operators change node states at once, through different nodes, while commands are
// delayed, responses are lost and the placement leader changes. After each round, the states must follow from some order of
// the calls that succeeded or had an unknown outcome, and every range must have a quorum.
func TestConcurrentNodeChanges(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		o := &stateOperators{rng: rand.New(rand.NewPCG(seed, 124))}
		nodes := 5 + o.intN(2)
		o.Cluster = New(t, Options{Seed: seed, Nodes: nodes, Splits: 2, Configure: func(_ int, cfg *node.Config) {
			open := cfg.Transport
			cfg.Transport = func(p node.TransportParams) (node.PeerTransport, error) {
				inner, err := open(p)
				return unreliableChanges{inner, o}, err
			}
		}})
		for i := 1; i <= nodes; i++ {
			o.mayEnd(i)
		}
		o.setBalance(`{"replicas":3,"paused":{"decommission":true}}`) // so that there is time to cancel one
		time.Sleep(5 * time.Second)
		if nodes == 6 && o.intN(2) == 0 {
			o.dead = 1 + o.intN(nodes)
			o.Kill(o.dead)
			time.Sleep(10 * time.Second)
		}
		var states nodeStates
		for round := range 12 {
			if round == 9 {
				o.setBalance(`{"replicas":3}`)
			}
			calls := o.runRound(states)
			time.Sleep(3 * time.Second)
			after := o.states()
			if !o.explains(states, calls, after) {
				t.Fatalf("round %d: no order of these calls leads from %v to %v: %v", round, states[1:], after[1:], calls)
			}
			states = after
			o.wantQuorums(states)
		}
	})
}

func (o *stateOperators) intN(n int) int {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.rng.IntN(n)
}

// members returns the running nodes whose states are below a limit.
func (o *stateOperators) members(states nodeStates, below pontoonpb.NodeState) (nodes []int) {
	for i := 1; i <= o.Size(); i++ {
		if states[i] < below && i != o.dead {
			nodes = append(nodes, i)
		}
	}
	return nodes
}

// retry calls f on one node after the other, until one succeeds.
func (o *stateOperators) retry(what string, f func(context.Context, *node.Node) error) {
	o.t.Helper()
	next := 0
	o.Eventually(time.Minute, what, func() error {
		ctx, cancel := context.WithTimeout(auth.AsNode(context.Background()), 2*time.Second)
		defer cancel()
		next = next%o.Size() + 1
		return o.Node(next).run(func(p *node.Node) error { return f(ctx, p) })
	})
}

func (o *stateOperators) setBalance(value string) {
	o.retry("the setting is put", func(ctx context.Context, p *node.Node) error { return p.PutSetting(ctx, "balance", []byte(value)) })
}

func (o *stateOperators) states() (states nodeStates) {
	o.retry("the states are read", func(ctx context.Context, p *node.Node) error {
		plan, err := p.Admin().Plan(ctx, &pontoonpb.PlanQuery{})
		for _, n := range plan.GetNodes() {
			isIt := func(m *Node) bool { return uint64(m.id) == n.Node.Id }
			states[1+slices.IndexFunc(o.all(), isIt)] = n.Node.State
		}
		return err
	})
	return states
}

func (o *stateOperators) runRound(states nodeStates) []stateCall {
	calls, members := make([]stateCall, 4), o.members(states, stateGone)
	var running sync.WaitGroup
	for i := range calls {
		c := &calls[i]
		c.through = members[o.intN(len(members))]
		c.nodes = []int{1 + o.intN(o.Size())}
		c.state = []pontoonpb.NodeState{stateUp, stateUp, stateUp, stateDraining, stateLeaving, stateLeaving, stateLeaving, stateGone}[o.intN(8)]
		if c.state == stateLeaving && o.intN(3) == 0 {
			c.nodes = append(c.nodes, 1+o.intN(o.Size()))
		}
		set := &pontoonpb.SetNodeState{Node: uint64(o.Node(c.nodes[0]).id), State: c.state}
		for _, other := range c.nodes[1:] {
			set.Others = append(set.Others, uint64(o.Node(other).id))
		}
		running.Go(func() {
			ctx, cancel := context.WithTimeout(auth.AsNode(context.Background()), 30*time.Second)
			defer cancel()
			c.err = o.Node(c.through).run(func(p *node.Node) error { return errorOf(p.Admin().NodeState(ctx, set)) })
		})
	}
	running.Wait()
	o.Logf("calls: %v", calls)
	return calls
}

// explains reports whether some order of the calls leads from one set of states to another. A refused call has no effect,
// and one with an unknown outcome may have none.
func (o *stateOperators) explains(states nodeStates, calls []stateCall, want nodeStates) bool {
	if len(calls) == 0 {
		for i := range states {
			if emptied := states[i] == stateLeaving && want[i] == stateGone; states[i] != want[i] && !emptied {
				return false
			}
		}
		return true
	}
	for i, c := range calls {
		rest := slices.Delete(slices.Clone(calls), i, i+1)
		if c.err != nil && o.explains(states, rest, want) {
			return true
		}
		refused := status.Code(c.err) == codes.FailedPrecondition || status.Code(c.err) == codes.Aborted
		if next, allowed := o.apply(states, c); allowed && !refused && o.explains(next, rest, want) {
			return true
		}
	}
	return false
}

// apply is the model of one call.
func (o *stateOperators) apply(states nodeStates, c stateCall) (_ nodeStates, allowed bool) {
	before := states
	for _, i := range c.nodes {
		revives := before[i] == stateGone && c.state != stateGone
		endsDecommission := before[i] == stateLeaving && c.state == stateDraining
		removesLive := c.state == stateGone && i != o.dead && before[i] < stateLeaving // a leaving one may be gone by now
		if revives || endsDecommission || removesLive {
			return states, false
		}
		states[i] = c.state
	}
	leavesTooFew := c.state == stateLeaving && states != before && len(o.members(states, stateLeaving)) < 3
	return states, !leavesTooFew
}

func (o *stateOperators) wantQuorums(states nodeStates) {
	if staying := o.members(states, stateLeaving); len(staying) < 3 {
		o.t.Fatalf("only the nodes %v stay, which are too few for three replicas", staying)
	}
	for _, key := range []int{0, Keys / 2, Keys - 1} {
		o.retry("each range has a quorum", func(ctx context.Context, p *node.Node) error {
			return errorOf(p.KV().Put(ctx, &pb.PutRequest{Key: []byte(Key(key))}))
		})
	}
}

// unreliableChanges is a transport that disturbs the commands for node states.
type unreliableChanges struct {
	node.PeerTransport
	o *stateOperators
}

func (u unreliableChanges) Go(ctx context.Context, to ids.NodeID, m transport.Method, payload []byte, done func([]byte, error)) {
	var call pontoonpb.PlacementCall
	if m != transport.MethodPlacement || proto.Unmarshal(payload, &call) != nil || call.ChangeNodeStates == nil {
		u.PeerTransport.Go(ctx, to, m, payload, done)
		return
	}
	time.Sleep(time.Duration(u.o.intN(3)) * 20 * time.Millisecond)
	loses := u.o.intN(4) == 0
	u.PeerTransport.Go(ctx, to, m, payload, func(response []byte, err error) {
		if loses {
			response, err = nil, transport.ErrLost
		}
		done(response, err)
	})
	if u.o.intN(4) == 0 {
		time.Sleep(time.Duration(u.o.intN(1000)) * time.Microsecond)
		u.o.Transfer(ids.PlacementRange, 1+u.o.intN(u.o.Size()))
	}
}

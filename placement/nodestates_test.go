package placement

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

const (
	up       = pontoonpb.NodeState_NODE_UP
	draining = pontoonpb.NodeState_NODE_DRAINING
)

// duringAndAfterUpgrade runs a test on a cluster that lacks FeatureConditionalStates, and on one that has it.
func duringAndAfterUpgrade(t *testing.T, test func(t *testing.T, c *cluster)) {
	for name, features := range map[string][]string{"during": catalog.Baseline(), "after": catalog.Features()} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 3, ProofLease)
				c.nodes[0].take(t, 1)
				time.Sleep(time.Second)
				for _, n := range c.nodes {
					n.service.setFeatures(t, features)
				}
				test(t, c)
			})
		})
	}
}

// setFeatures replaces the features in this replica's memory.
func (s *Service) setFeatures(t *testing.T, features []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	loader, inForce := catalog.NewLoader(), catalog.New(Bootstrap{})
	_, enabled := inForce.Apply(enableCommand(features))
	for _, r := range s.mu.catalog.Records() {
		if slices.Equal(r.Key, enabled[0].Key) {
			r = enabled[0]
		}
		if err := loader.Add(r.Key, r.Value); err != nil {
			t.Fatal(err)
		}
	}
	s.mu.catalog = loader.Catalog()
}

// seenAs returns nodes 1, 2 and so on in these states.
func seenAs(states ...pontoonpb.NodeState) (seen []*pontoonpb.NodeStanding) {
	for i, state := range states {
		seen = append(seen, &pontoonpb.NodeStanding{Node: &pontoonpb.NodeRecord{Id: uint64(i + 1), State: state}})
	}
	return seen
}

// wantStates checks every replica.
func (c *cluster) wantStates(want ...pontoonpb.NodeState) {
	c.t.Helper()
	time.Sleep(time.Second)
	for _, n := range c.nodes {
		var got []pontoonpb.NodeState
		for _, m := range n.service.query(&pontoonpb.BookQuery{Nodes: true}).Nodes {
			got = append(got, m.State)
		}
		if !slices.Equal(got, want) {
			c.t.Errorf("node %v has the states %v, want %v", n.id, got, want)
		}
	}
}

func TestNodeStatesAreConditional(t *testing.T) {
	duringAndAfterUpgrade(t, func(t *testing.T, c *cluster) {
		ctx, client := t.Context(), c.nodes[1].client
		drain := &pontoonpb.SetNodeState{Node: 1, Others: []uint64{2}, State: draining}
		if err := client.ChangeNodeStates(ctx, drain, seenAs(up, up, draining)); status.Code(err) != codes.Aborted {
			t.Errorf("with an outdated verdict: got %v, want Aborted", err)
		}
		unknown := &pontoonpb.SetNodeState{Node: 1, Others: []uint64{9}, State: draining}
		if err := client.ChangeNodeStates(ctx, unknown, nil); status.Code(err) != codes.NotFound {
			t.Errorf("with an unknown node: got %v, want NotFound", err)
		}
		c.wantStates(up, up, up)
		for range 2 { // a repetition finds its own change
			c.must(client.ChangeNodeStates(ctx, drain, seenAs(up, up, up)))
		}
		c.wantStates(draining, draining, up)
	})
}

// TestOneOfConcurrentNodeChangesWins: the leader gets all of them before it has applied the first.
func TestOneOfConcurrentNodeChangesWins(t *testing.T) {
	duringAndAfterUpgrade(t, func(t *testing.T, c *cluster) {
		var calls sync.WaitGroup
		want := make([]pontoonpb.NodeState, 3)
		for i := range want {
			calls.Go(func() {
				drain := &pontoonpb.SetNodeState{Node: uint64(i + 1), State: draining}
				if c.nodes[1].client.ChangeNodeStates(t.Context(), drain, seenAs(up, up, up)) == nil {
					want[i] = draining
				}
			})
		}
		calls.Wait()
		if sorted := slices.Sorted(slices.Values(want)); !slices.Equal(sorted, []pontoonpb.NodeState{up, up, draining}) {
			t.Errorf("the accepted changes give the states %v, want one drained node", want)
		}
		c.wantStates(want...)
	})
}

// TestLogSuitsPreviousRelease: until the upgrade is finished, a replica of 0.9.0 can apply every entry in the same way.
func TestLogSuitsPreviousRelease(t *testing.T) {
	duringAndAfterUpgrade(t, func(t *testing.T, c *cluster) {
		leader := c.nodes[c.sequencer()]
		drain := &pontoonpb.SetNodeState{Node: 1, Others: []uint64{2}, State: draining}
		c.must(leader.client.ChangeNodeStates(t.Context(), drain, seenAs(up, up, up)))
		var conditional, plain int
		for _, command := range leader.loggedCommands(t) {
			conditional += b2i(command.GetChangeNodeStates() != nil)
			set := command.GetSetNodeState()
			plain += b2i(proto.Equal(set, &pontoonpb.SetNodeState{Node: set.GetNode(), State: draining}))
		}
		leader.service.mu.Lock()
		finished := b2i(leader.service.mu.catalog.Has(catalog.FeatureConditionalStates))
		leader.service.mu.Unlock()
		if conditional != finished || plain != 2*(1-finished) {
			t.Errorf("the log has %d conditional commands and %d plain ones", conditional, plain)
		}
	})
}

// scriptedLeader answers like a placement leader of 0.9.0. Each change takes the next of its errors.
type scriptedLeader struct {
	oldLeader
	errs    []error
	states  []pontoonpb.NodeState // what queries find
	changed []uint64
}

func (l *scriptedLeader) Go(_ context.Context, _ ids.NodeID, _ transport.Method, payload []byte, done func([]byte, error)) {
	var call pontoonpb.PlacementCall
	err := proto.Unmarshal(payload, &call)
	if call.GetQuery() != nil {
		reply := &pontoonpb.PlacementReply{}
		for _, n := range seenAs(l.states...) {
			reply.Nodes = append(reply.Nodes, n.Node)
		}
		done(proto.Marshal(reply))
		return
	}
	l.changed = append(l.changed, call.GetSetNodeState().GetNode())
	if len(l.errs) > 0 {
		err, l.errs = l.errs[0], l.errs[1:]
	}
	done(nil, err)
}

// TestOutcomeOfNodeChange decommissions nodes 1 and 2.
func TestOutcomeOfNodeChange(t *testing.T) {
	const leaving, gone = pontoonpb.NodeState_NODE_LEAVING, pontoonpb.NodeState_NODE_GONE
	type states = []pontoonpb.NodeState
	refusal, lost := status.Error(codes.Aborted, "the states have changed"), transport.ErrLost
	for name, tc := range map[string]struct {
		errs    []error
		states  states
		changed []uint64
		want    string
	}{
		"a call for each node":            {nil, states{leaving, leaving, draining}, []uint64{1, 2}, "<nil>"},
		"another node leaves meanwhile":   {nil, states{leaving, leaving, leaving}, []uint64{1, 2}, "at the same time"},
		"a refusal":                       {[]error{refusal}, nil, []uint64{1}, "Aborted"},
		"a lost response":                 {[]error{lost}, states{leaving, gone, up}, []uint64{1}, "<nil>"},
		"a lost response, and an undrain": {[]error{lost}, states{leaving, up, up}, []uint64{1}, "outcome unknown"},
		"the second node is refused":      {[]error{nil, refusal}, states{leaving, up, up}, []uint64{1, 2}, "outcome unknown"},
	} {
		leader := &scriptedLeader{errs: tc.errs, states: tc.states}
		c, err := NewClient(ClientConfig{Node: 1, Nodes: []ids.NodeID{2}, Transport: leader, LeaseDuration: time.Minute})
		if err != nil {
			t.Fatal(err)
		}
		err = c.ChangeNodeStates(t.Context(), &pontoonpb.SetNodeState{Node: 1, Others: []uint64{2}, State: leaving}, seenAs(up, up, up))
		if !strings.Contains(fmt.Sprint(err), tc.want) || !slices.Equal(leader.changed, tc.changed) {
			t.Errorf("%s: got %v after calls for the nodes %v, want %q after %v", name, err, leader.changed, tc.want, tc.changed)
		}
	}
}

// loggedCommands returns the commands in a replica's log.
func (n *testNode) loggedCommands(t *testing.T) (commands []*pontoonpb.PlacementCommand) {
	for index := uint64(11); ; index++ { // see cluster.initial
		entries, err := n.engine.Entries(ids.PlacementRange, index, index+1, 1)
		if err != nil {
			return commands
		}
		if len(entries[0].GetData()) == 0 { // a new leader's first entry
			continue
		}
		command, err := catalog.DecodeCommand(entries[0].GetData())
		if err != nil {
			t.Fatal(err)
		}
		commands = append(commands, command)
	}
}

package sim

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// TestConcurrentOperators lets several operators change the same records at once, through different nodes, while the placement
// leader changes and responses are lost. After each round, the records must equal some serial order of the calls that
// succeeded and of any whose outcome is unknown.
func TestConcurrentOperators(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		const nodes, rounds, operators = 5, 8, 6
		c := New(t, Options{Seed: seed, Nodes: nodes, Splits: 1, Delay: 2 * time.Millisecond})
		rng := rand.New(rand.NewPCG(seed, 1))
		state := c.recordFields()
		for round := range rounds {
			leader := c.Sequencer()
			calls := make([]*recordCall, operators)
			var wg sync.WaitGroup
			for i := range calls {
				call := newRecordCall(rng, int64(100*(round+1)+i))
				calls[i] = call
				through := 1 + (leader+rng.IntN(nodes-1))%nodes // any other node, because the leader may be killed
				admin := c.Node(through).Process().Admin()
				wg.Go(func() { call.err = call.send(auth.AsNode(t.Context()), admin) })
			}
			time.Sleep(time.Duration(rng.IntN(40)) * time.Millisecond)
			other := 1 + leader%nodes
			switch rng.IntN(4) {
			case 0:
				c.Kill(leader)
			case 1:
				c.Isolate(leader)
			case 2:
				c.Cut(leader, other)
			}
			wg.Wait()
			c.Heal()
			c.AwaitReady(time.Minute)
			time.Sleep(3 * time.Second) // a call with an unknown outcome may still be committed
			after := c.recordFields()
			if !explains(state, calls, after) {
				t.Fatalf("round %d: no order of these calls leads from %v to %v: %v", round, state, after, calls)
			}
			state = after
		}
	})
}

// recordCall is a typed change, and its model.
type recordCall struct {
	send func(context.Context, pontoonpb.AdminServer) error
	sets map[string]string // by field; an empty value removes one
	err  error
}

func (c *recordCall) String() string { return fmt.Sprintf("\n%v: %v", c.sets, c.err) }

// newRecordCall returns a change of one or two fields. n is a value that no other call uses.
func newRecordCall(rng *rand.Rand, n int64) *recordCall {
	text := fmt.Sprint(n)
	c := &recordCall{sets: map[string]string{}}
	switch rng.IntN(6) {
	case 0, 1, 2:
		r := &pontoonpb.BalanceSetRequest{Settings: map[string]string{}}
		for range 1 + rng.IntN(2) {
			switch name := oneOf(rng, "stepsMax", "movesTotal", "movesPerNode", "hot", "merge"); {
			case len(name) > len("merge"):
				r.Settings[name], c.sets[name] = text, text
			case n%2 == 0:
				r.Pause, c.sets[name] = append(r.Pause, name), "paused"
			default:
				r.Resume, c.sets[name] = append(r.Resume, name), ""
			}
		}
		c.send = func(ctx context.Context, a pontoonpb.AdminServer) error { return errorOf(a.BalanceSet(ctx, r)) }
	case 3, 4:
		name := oneOf(rng, "keys", "reads", "writes")
		r := &pontoonpb.QuotaSetRequest{Prefix: "limited/", Limits: map[string]int64{name: n}}
		c.sets[name] = text
		c.send = func(ctx context.Context, a pontoonpb.AdminServer) error { return errorOf(a.QuotaSet(ctx, r)) }
	default:
		prefix := oneOf(rng, "a/", "b/")
		r := &pontoonpb.RuleSetRequest{Remove: []string{prefix}, Force: true}
		c.sets[prefix] = ""
		if rng.IntN(3) > 0 {
			r.Remove, r.Set = nil, []*pontoonpb.PlacementRule{{Prefix: prefix, Forbid: []string{"n=" + text}}}
			c.sets[prefix] = "n=" + text
		}
		c.send = func(ctx context.Context, a pontoonpb.AdminServer) error { return errorOf(a.RuleSet(ctx, r)) }
	}
	return c
}

// recordFields reads the fields that recordCalls set.
func (c *Cluster) recordFields() map[string]string {
	stored := map[string][]byte{}
	c.Eventually(time.Minute, "the settings are read", func() error {
		resp, err := c.Node(1).Process().Admin().Settings(auth.AsNode(c.t.Context()), &pontoonpb.SettingsRequest{Linearizable: true})
		for _, s := range resp.GetSettings() {
			stored[s.Name] = s.Value
		}
		return err
	})
	fields := map[string]string{}
	balance := setting.ReadRebalancing(stored)
	for name, value := range balance.Values {
		fields[name] = string(value)
	}
	delete(fields, setting.Paused)
	for _, name := range balance.Paused() {
		fields[name] = "paused"
	}
	q, _, _ := quota.Parse("quota/prefix/limited/", stored["quota/prefix/limited/"])
	for name, limit := range q.Map() {
		fields[name] = fmt.Sprint(limit)
	}
	for _, r := range rule.FromSettings(stored).All() {
		fields[r.Prefix] = r.Forbid[0]
	}
	return fields
}

// explains reports whether some order of the calls leads from one state to another. A call with an unknown outcome may be left
// out. NotFound is the only refusal that the calls can get, and it requires that the field is absent.
func explains(from map[string]string, calls []*recordCall, to map[string]string) bool {
	isKnown := func(c *recordCall) bool { return c.err == nil || status.Code(c.err) == codes.NotFound }
	if !slices.ContainsFunc(calls, isKnown) && maps.Equal(from, to) {
		return true
	}
	for i, call := range calls {
		next := maps.Clone(from)
		maps.Copy(next, call.sets)
		maps.DeleteFunc(next, func(_, value string) bool { return value == "" })
		if status.Code(call.err) == codes.NotFound && !maps.Equal(from, next) {
			continue
		}
		if explains(next, slices.Delete(slices.Clone(calls), i, i+1), to) {
			return true
		}
	}
	return false
}

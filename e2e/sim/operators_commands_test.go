package sim

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// worldCommands are the commands of TestOperators. Each reports whether it was given, and returns the tolerance
// that its preview has promised, if any.
var worldCommands = []func(w *world) (promised *pontoonpb.FaultTolerance, given bool){
	(*world).join, (*world).decommission, (*world).decommission, (*world).setReplicas, (*world).relabel,
	(*world).setRule, (*world).setRule, (*world).setRule, (*world).setRule, (*world).removeRule,
	(*world).split, (*world).merge, (*world).scatter, (*world).move, (*world).transfer,
}

var rulePrefixes = []string{"", "k", "k0", "k1", "k1", "k15", "k2"}

// operate gives one command, or two in quick succession, and waits for the outcome. A node may be drained meanwhile.
// It returns the tolerance that the operator was told.
func (w *world) operate() *pontoonpb.FaultTolerance {
	w.blocked = false
	promised := w.command()
	switch w.rng.IntN(6) {
	case 0, 1:
		time.Sleep(time.Duration(w.rng.IntN(1500)) * time.Millisecond)
		promised = w.command()
	case 2:
		i := pickOne(w.rng, w.live()...)
		w.SetState(i, i, pontoonpb.NodeState_NODE_DRAINING)
		time.Sleep(2 * time.Second)
		w.SetState(i, i, pontoonpb.NodeState_NODE_UP)
	}
	stated := w.settle()
	if promised == nil || w.blocked { // the preview did not know of the space that was freed
		return stated
	}
	// A forecast estimates the sizes of split ranges, and omits rebalancing. So a better place may lack the space.
	for !w.keeps(promised) && w.freeSpace() {
		w.t.Logf("the promise needed more disk space: %v", promised)
		stated = w.settle()
	}
	w.checkPromise("the preview", promised)
	return pickOne(w.rng, promised, stated)
}

func (w *world) command() *pontoonpb.FaultTolerance {
	for {
		if promised, given := pickOne(w.rng, worldCommands...)(w); given {
			return promised
		}
	}
}

func (w *world) preview(q *pontoonpb.PlanQuery) (p *pontoonpb.PlanReply) {
	w.status()
	w.poll("a preview", func() (err error) {
		p, err = ask(w, pontoonpb.AdminServer.Plan, q)
		return err
	})
	w.Logf("preview: %v; %q %q; stuck: %v", p.FaultToleranceAfter, p.Says, p.Rules.GetEffects(), p.Stuck)
	w.blocked = w.blocked || p.Shortfall+p.Rules.GetShortfall() != "" // the command is given anyway, as the API allows
	return p
}

// promiseIn reads the sentences of a preview.
func (w *world) promiseIn(lines []string) (promised *pontoonpb.FaultTolerance) {
	for _, line := range lines {
		var now, after uint32
		if _, err := fmt.Sscanf(line, "Node failures tolerated: %d now, %d afterwards.", &now, &after); err == nil {
			promised = &pontoonpb.FaultTolerance{Nodes: after, Text: line}
		}
		if strings.HasPrefix(line, "Loss of any one zone tolerated") && strings.Contains(line, "yes afterwards") {
			all := &pontoonpb.DomainTolerance{Label: "zone"}
			for z := range w.zones {
				all.Tolerated = append(all.Tolerated, w.zone(z))
			}
			promised.Domains = append(promised.Domains, all)
		}
	}
	if promised == nil {
		w.t.Fatalf("a preview states no tolerance: %q", lines)
	}
	promised.Rules = w.rulePromisesIn(lines)
	return promised
}

func (w *world) join() (*pontoonpb.FaultTolerance, bool) {
	if w.Size() == worldNodesMax {
		return nil, false
	}
	w.Join()
	w.AwaitReady(time.Minute)
	return nil, true
}

// decommission removes one node or two, and leaves at least three.
func (w *world) decommission() (*pontoonpb.FaultTolerance, bool) {
	live := w.live()
	if len(live) <= 3 {
		return nil, false
	}
	w.rng.Shuffle(len(live), func(i, j int) { live[i], live[j] = live[j], live[i] })
	nodes := live[:min(1+w.rng.IntN(2), len(live)-3)]
	all := &pontoonpb.SetNodeState{Node: uint64(w.Node(nodes[0]).id), State: pontoonpb.NodeState_NODE_LEAVING}
	for _, i := range nodes[1:] {
		all.Others = append(all.Others, uint64(w.Node(i).id))
	}
	w.Logf("decommission %v", nodes)
	p := w.preview(&pontoonpb.PlanQuery{Suppose: all})
	w.mayEnd(nodes...)
	all.Force, all.BestEffort = true, true // the preview must be true even of a decommission that costs replicas
	w.must(errorOf(ask(w, pontoonpb.AdminServer.NodeState, all)))
	return w.promiseIn(p.Says), true
}

func (w *world) relabel() (*pontoonpb.FaultTolerance, bool) {
	i := pickOne(w.rng, w.live()...)
	change := pickOne(w.rng, map[string]string{"zone": w.zone(w.rng.IntN(w.zones))},
		map[string]string{"disk": pickOne(w.rng, "ssd", "hdd")})
	w.Logf("label node %d with %v", i, change)
	set := &pontoonpb.SetNodeState{Node: uint64(w.Node(i).id), Labels: change}
	p := w.preview(&pontoonpb.PlanQuery{Suppose: set})
	w.must(errorOf(ask(w, pontoonpb.AdminServer.NodeState, set)))
	w.labels[i] = maps.Clone(w.labels[i])
	maps.Copy(w.labels[i], change)
	return w.promiseIn(p.Says), true
}

func (w *world) setReplicas() (*pontoonpb.FaultTolerance, bool) {
	w.replicas = pickOne(w.rng, 3, 4, 5, 5)
	w.Logf("replicas=%d", w.replicas)
	set := &pontoonpb.SettingRecord{Name: "balance", Value: fmt.Appendf(nil, `{"replicas": %d}`, w.replicas)}
	p := w.preview(&pontoonpb.PlanQuery{SupposeSettings: []*pontoonpb.SettingRecord{set}})
	set.Force = true
	w.must(errorOf(ask(w, pontoonpb.AdminServer.SettingPut, set)))
	return p.FaultToleranceAfter, true
}

func (w *world) setRule() (*pontoonpb.FaultTolerance, bool) {
	label := func(oneIn int) []string {
		if w.rng.IntN(oneIn) > 0 {
			return nil
		}
		return []string{pickOne(w.rng, "disk=ssd", "disk=hdd", "zone="+w.zone(w.rng.IntN(w.zones)))}
	}
	r := &rule.Rule{
		Prefix: pickOne(w.rng, rulePrefixes...), Replicas: pickOne(w.rng, 0, 0, 1, 2, 3, 3, 3, 3, 5, 5),
		Require: label(3), Forbid: label(3), Leaders: label(4), Fallback: true,
	}
	if r.Check() != nil {
		return nil, false
	}
	w.rules[r.Prefix] = r
	return w.putRule(&pontoonpb.SettingRecord{Name: r.Setting(), Value: r.Value()}), true
}

func (w *world) removeRule() (*pontoonpb.FaultTolerance, bool) {
	if len(w.rules) == 0 {
		return nil, false
	}
	r := w.rules[pickOne(w.rng, slices.Sorted(maps.Keys(w.rules))...)]
	delete(w.rules, r.Prefix)
	return w.putRule(&pontoonpb.SettingRecord{Name: r.Setting()}), true
}

func (w *world) putRule(set *pontoonpb.SettingRecord) *pontoonpb.FaultTolerance {
	w.Logf("%s = %s", set.Name, set.Value)
	p := w.preview(&pontoonpb.PlanQuery{Rules: &pontoonpb.RuleQuery{Suppose: []*pontoonpb.SettingRecord{set}}})
	set.Force = true
	w.must(errorOf(ask(w, pontoonpb.AdminServer.SettingPut, set)))
	return w.promiseIn(p.Rules.Effects)
}

// userRange returns a random range of the user space.
func (w *world) userRange() *ids.Descriptor {
	return pickOne(w.rng, slices.DeleteFunc(w.directory(), func(d *ids.Descriptor) bool {
		return d.ID == ids.PlacementRange || ids.SystemSpan.Covers(d.Span)
	})...)
}

// changeRange gives a command for ranges. The cluster may refuse it, for example because a rule forbids it.
func changeRange[Q any](w *world, method adminMethod[Q, *pontoonpb.RangeChangeResponse], q Q) (*pontoonpb.FaultTolerance, bool) {
	resp, err := ask(w, method, q)
	w.Logf("%T %v: %q, %v", q, q, resp.GetLines(), err)
	if !slices.Contains([]codes.Code{codes.FailedPrecondition, codes.Unavailable, codes.NotFound}, status.Code(err)) {
		w.must(err)
	}
	return nil, err == nil
}

func (w *world) split() (*pontoonpb.FaultTolerance, bool) {
	return changeRange(w, pontoonpb.AdminServer.RangeSplit, &pontoonpb.RangeSplitRequest{Key: []byte(Key(w.rng.IntN(Keys)))})
}

func (w *world) merge() (*pontoonpb.FaultTolerance, bool) {
	return changeRange(w, pontoonpb.AdminServer.RangeMerge, &pontoonpb.RangeMergeRequest{RangeId: uint64(w.userRange().ID), Align: true})
}

func (w *world) scatter() (*pontoonpb.FaultTolerance, bool) {
	return changeRange(w, pontoonpb.AdminServer.RangeMove, &pontoonpb.RangeMoveRequest{ScatterPrefix: []byte("k")})
}

func (w *world) move() (*pontoonpb.FaultTolerance, bool) {
	d := w.userRange()
	return changeRange(w, pontoonpb.AdminServer.RangeMove, &pontoonpb.RangeMoveRequest{
		RangeId: uint64(d.ID), From: uint64(pickOne(w.rng, d.Replicas...).Node),
		To: uint64(w.Node(pickOne(w.rng, w.live()...)).id), PinSeconds: 3600,
	})
}

func (w *world) transfer() (*pontoonpb.FaultTolerance, bool) {
	d := w.userRange()
	w.ledByHand = true
	return changeRange(w, pontoonpb.AdminServer.RangeTransfer, &pontoonpb.RangeTransferRequest{
		RangeId: uint64(d.ID), To: uint64(pickOne(w.rng, d.Replicas...).Node), PinSeconds: 3600,
	})
}

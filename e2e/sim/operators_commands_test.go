package sim

import (
	"fmt"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// worldCommands are the commands of TestOperators. Each reports whether it was given, and returns the tolerance
// that its preview has promised, if any.
var worldCommands = []func(w *world) (promised *pontoonpb.FaultTolerance, given bool){
	(*world).join, (*world).decommission, (*world).decommission, (*world).setReplicas, (*world).split,
}

// command gives some command and waits for its outcome. It returns the tolerance that the operator was told.
func (w *world) command() *pontoonpb.FaultTolerance {
	for {
		promised, given := pickOne(w.rng, worldCommands...)(w)
		if !given {
			continue
		}
		stated := w.settle()
		if promised == nil {
			return stated
		}
		w.checkPromise("the preview", promised)
		return pickOne(w.rng, promised, stated)
	}
}

func (w *world) preview(q *pontoonpb.PlanQuery) *pontoonpb.PlanReply {
	p, err := ask(w, pontoonpb.AdminServer.Plan, q)
	w.must(err)
	w.Logf("preview of %v: %v; %q", q, p.FaultToleranceAfter, p.Says)
	w.checkPromise("the preview, for now,", p.FaultTolerance)
	return p
}

func (w *world) join() (*pontoonpb.FaultTolerance, bool) {
	if w.Size() == worldNodesMax {
		return nil, false
	}
	w.Join()
	w.AwaitReady(time.Minute)
	return nil, true
}

func (w *world) decommission() (*pontoonpb.FaultTolerance, bool) {
	live := w.live()
	if len(live) <= 3 {
		return nil, false
	}
	i := pickOne(w.rng, live...)
	set := &pontoonpb.SetNodeState{Node: uint64(w.Node(i).id), State: pontoonpb.NodeState_NODE_LEAVING}
	p := w.preview(&pontoonpb.PlanQuery{Suppose: set})
	if len(p.Stuck) > 0 {
		w.t.Fatalf("node %d cannot be decommissioned: %v", i, p.Stuck)
	}
	w.mayEnd(i)
	w.must(errorOf(ask(w, pontoonpb.AdminServer.NodeState, set)))
	return p.FaultToleranceAfter, true
}

func (w *world) setReplicas() (*pontoonpb.FaultTolerance, bool) {
	w.replicas = pickOne(w.rng, 3, 4, 5, 5)
	set := &pontoonpb.SettingRecord{Name: "balance", Value: fmt.Appendf(nil, `{"replicas": %d}`, w.replicas)}
	p := w.preview(&pontoonpb.PlanQuery{SupposeSettings: []*pontoonpb.SettingRecord{set}})
	w.must(errorOf(ask(w, pontoonpb.AdminServer.SettingPut, set)))
	return p.FaultToleranceAfter, true
}

func (w *world) split() (*pontoonpb.FaultTolerance, bool) {
	key := Key(w.rng.IntN(Keys))
	w.Logf("split at %s", key)
	w.must(errorOf(ask(w, pontoonpb.AdminServer.RangeSplit, &pontoonpb.RangeSplitRequest{Key: []byte(key)})))
	return nil, true
}

package sim

import (
	"sync"

	"github.com/pontoon-kv/pontoon/e2e/history"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// floors checks that no disk ever holds an unproven entry. A proven revision is greater than every revision that
// a client had seen when the request began. The history shows only entries that commit; this check also finds
// those that a luckier election has overwritten.
type floors struct {
	mu      sync.Mutex
	byValue map[string]ids.Revision // guarded by mu; the workload writes no value twice
}

// begin records the greatest revision that was seen before an operation.
func (f *floors) begin(op *history.Op, seen int64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.byValue == nil {
		f.byValue = map[string]ids.Revision{}
	}
	for _, kv := range append([]history.KV{{Value: op.Value}}, op.More...) {
		if _, ok := f.byValue[kv.Value]; !ok { // a second workload repeats the values of the first
			f.byValue[kv.Value] = ids.Revision(seen)
		}
	}
}

// logWriteChecker returns node.Config.OnLogWrite for the node's next process. Like tracer, it ignores that process after
// a crash, when its writes no longer reach the disk.
func (n *Node) logWriteChecker() func(value []byte, revision ids.Revision) {
	deaths := n.points.deaths.Load()
	return func(value []byte, revision ids.Revision) {
		if n.points.deaths.Load() == deaths || n.points.stopped.Load() == deaths+1 {
			n.checkLogWrite(value, revision)
		}
	}
}

func (n *Node) checkLogWrite(value []byte, revision ids.Revision) {
	if n.c.opt.CheckRaft {
		if err := n.c.ceiling.use(revision); err != nil {
			n.c.violated("the sequencer's ceiling", err)
		}
	}
	f := &n.c.floors
	f.mu.Lock()
	floor := f.byValue[string(value)]
	f.mu.Unlock()
	if len(value) > 0 && revision <= floor {
		n.c.t.Errorf("node %d logs an unproven entry: %q has revision %d, but a client saw %d before the request began",
			n.index, value, revision, floor)
	}
}

package txn

import (
	"slices"

	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// A value in a Commit is replicated twice: in the anchor's outcome, and then in its own range. So large values are
// staged instead. They travel with their range's Prepare, and all later steps refer to them.
//
// If the placement group decides a large batch, small values are staged too. Its leader would otherwise replicate the values
// of the whole cluster, and limit the rate of all coordinators.

var (
	// stagedBytesMin is the size from which a value is staged. Each replica then has to read it back from the lock record.
	stagedBytesMin = threshold.New("txn.stagedBytesMin", 1<<10, 2)
	// stagedTotalMin is the total size from which the smaller values of one range are worth that read.
	stagedTotalMin = threshold.New("txn.stagedTotalMin", 8<<10, 2)
)

// stage gives the parts the values that the transaction writes if its comparisons hold. The anchor's own are replicated
// only once anyway.
func (a *attempt) stage() {
	if a.t.batch != nil {
		for _, m := range a.t.batch.members {
			a.collectValues(m.t.op.(*pb.TxnRequest))
		}
	} else if r, ok := a.t.op.(*pb.TxnRequest); ok {
		a.collectValues(r)
	}
	for _, p := range a.parts {
		total := 0
		for _, value := range p.staged {
			total += len(value)
		}
		if a.anchor != nil || total < stagedTotalMin.Get() {
			p.staged = slices.DeleteFunc(p.staged, func(value []byte) bool { return len(value) < stagedBytesMin.Get() })
		}
	}
}

// collectValues adds the values of a Txn's first branch to part.staged.
func (a *attempt) collectValues(r *pb.TxnRequest) {
	for _, op := range r.GetSuccess() {
		a.collectValues(op.GetRequestTxn())
		put := op.GetRequestPut()
		if put == nil {
			continue
		}
		// A reference contains the key of the lock record, so it would not be smaller than a value with a long key.
		if p := partOf(a.parts, ids.UserKey(put.Key)); p != nil && p != a.anchor && len(p.span.Start) < len(put.Value) {
			p.staged = append(p.staged, put.Value)
		}
	}
}

// referToStaged replaces the values in a part's effects that its range has already.
func (p *part) referToStaged() {
	if len(p.staged) == 0 {
		return
	}
	// Evaluation does not copy values, so a staged one is found by its address.
	positions := make(map[*byte]int, len(p.staged))
	for i, value := range p.staged {
		positions[&value[0]] = i
	}
	for _, w := range p.effects.GetWrites() {
		if len(w.Value) == 0 {
			continue
		}
		if i, ok := positions[&w.Value[0]]; ok && len(w.Value) == len(p.staged[i]) {
			w.Value = nil
			w.Staged = uint32(i + 1)
		}
	}
}

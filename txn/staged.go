package txn

import (
	"bytes"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// A value in a Commit is replicated twice: in the anchor's outcome, and then in its own range. So large values are
// staged instead. They travel with their range's Prepare, and all later steps refer to them.

// stagedBytesMin is the size from which a value is staged. Each replica then has to read it back from the lock record.
var stagedBytesMin = threshold.New("txn.stagedBytesMin", 1<<10, 2)

// stage gives the parts the values that the transaction writes if its comparisons hold. The anchor's own are replicated
// only once anyway.
func (a *attempt) stage(t *transaction) {
	if t.batch != nil {
		for _, m := range t.batch.members {
			a.stage(m.t)
		}
	}
	r, _ := t.op.(*pb.TxnRequest)
	a.stageSuccess(r)
}

func (a *attempt) stageSuccess(r *pb.TxnRequest) {
	for _, op := range r.GetSuccess() {
		a.stageSuccess(op.GetRequestTxn())
		// A reference contains the key of the lock record, so it would not be smaller than a value with a long key.
		if put := op.GetRequestPut(); len(put.GetValue()) >= stagedBytesMin.Get() {
			if p := partOf(a.parts, ids.UserKey(put.Key)); p != nil && p != a.anchor && len(p.span.Start) < len(put.Value) {
				p.staged = append(p.staged, put.Value)
			}
		}
	}
}

// referToStaged replaces the values in a part's effects that its range has already.
func (p *part) referToStaged() {
	for _, w := range p.effects.GetWrites() {
		if i := slices.IndexFunc(p.staged, func(v []byte) bool { return bytes.Equal(v, w.Value) }); i >= 0 {
			w.Value, w.Staged = nil, uint32(i+1)
		}
	}
}

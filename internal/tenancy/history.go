package tenancy

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// History is the part of the cluster's history that a tenant sees. The zero value hides nothing.
type History struct {
	start, compacted int64
	startsEmpty      bool
}

// Floor is the oldest revision that the tenant can read, unless the cluster's floor is higher.
func (h History) Floor() int64 { return max(h.start, h.compacted) }

// Resolve returns the revision that a client means. In etcd, revision 1 is the empty store, which clients name in order
// to get all events.
func (h History) Resolve(revision int64) int64 {
	if revision == 1 && h.startsEmpty {
		return h.start
	}
	return revision
}

// belowAnyFloor is less than the floor of a store that was never compacted.
const belowAnyFloor = -2

// Confine modifies or rejects a Range or a Txn, so that it reads nothing below the floor.
func (h History) Confine(req any) error {
	if r, ok := req.(*pb.RangeRequest); ok {
		if r.Revision = h.Resolve(r.Revision); r.Revision > 0 && r.Revision < h.Floor() {
			return rpctypes.ErrGRPCCompacted
		}
		return nil
	}
	// A Txn must fail only if it executes the read. As in etcd, a compaction also makes it reject revision -1.
	eachRead(req, func(r *pb.RangeRequest) {
		if h.Confine(r) != nil || r.Revision < 0 && h.compacted >= max(h.start, 1) {
			r.Revision = belowAnyFloor
		}
	})
	return nil
}

// NamesRevision reports whether a request needs Confine.
func NamesRevision(req any) (names bool) {
	eachRead(req, func(r *pb.RangeRequest) { names = names || r.Revision != 0 })
	return names
}

func eachRead(req any, f func(*pb.RangeRequest)) {
	switch r := req.(type) {
	case *pb.RangeRequest:
		f(r)
	case *pb.TxnRequest:
		for _, ops := range [...][]*pb.RequestOp{r.GetSuccess(), r.GetFailure()} {
			for _, op := range ops {
				if read := op.GetRequestRange(); read != nil {
					f(read)
				} else if nested := op.GetRequestTxn(); nested != nil {
					eachRead(nested, f)
				}
			}
		}
	}
}

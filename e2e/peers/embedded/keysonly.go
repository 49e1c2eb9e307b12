package embedded

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// KeepLeases has etcd 3.7 answer a request as 3.6 would, whose keys-only reads have leases. It passes do a copy in which
// they are full reads, and removes their values from the response.
func KeepLeases(req proto.Message, do func(proto.Message) (proto.Message, error)) (proto.Message, error) {
	full := Clone(req)
	clearKeysOnly(full)
	resp, err := do(full)
	if err != nil {
		return nil, err
	}
	dropValues(req, resp)
	return resp, nil
}

// Clone is proto.Clone, but also takes a Stream.
func Clone(req proto.Message) proto.Message {
	if s, ok := req.(Stream); ok {
		return Stream{proto.CloneOf(s.RangeRequest)}
	}
	return proto.Clone(req)
}

func clearKeysOnly(req proto.Message) {
	switch r := req.(type) {
	case Stream:
		r.KeysOnly = false
	case *pb.RangeRequest:
		r.KeysOnly = false
	case *pb.TxnRequest:
		for _, branch := range [][]*pb.RequestOp{r.Success, r.Failure} {
			for _, op := range branch {
				clearKeysOnly(readOrTxn(op))
			}
		}
	}
}

// dropValues removes the values that a request has not asked for from its response.
func dropValues(req, resp proto.Message) {
	switch r := req.(type) {
	case Stream:
		dropValues(r.RangeRequest, resp)
	case *pb.RangeRequest:
		if !r.KeysOnly {
			return
		}
		for _, kv := range resp.(*pb.RangeResponse).Kvs {
			kv.Value = nil
		}
	case *pb.TxnRequest:
		txn := resp.(*pb.TxnResponse)
		branch := r.Failure
		if txn.Succeeded {
			branch = r.Success
		}
		for i, result := range txn.Responses {
			if nested := result.GetResponseTxn(); nested != nil {
				dropValues(readOrTxn(branch[i]), nested)
			} else {
				dropValues(readOrTxn(branch[i]), result.GetResponseRange())
			}
		}
	}
}

// readOrTxn returns the request of an operation, or nil if it is a put or a delete.
func readOrTxn(op *pb.RequestOp) proto.Message {
	if r := op.GetRequestRange(); r != nil {
		return r
	}
	if r := op.GetRequestTxn(); r != nil {
		return r
	}
	return nil
}

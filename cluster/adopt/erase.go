package adopt

import (
	"context"
	"errors"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Erase deletes the state of a finished adoption. It fails if the record has changed, but not if it is gone.
func Erase(ctx context.Context, kv pb.KVServer, name string, modRevision int64) error {
	guards := []*pb.Compare{gate.Modified(RecordPrefix+name, pb.Compare_EQUAL, modRevision)}
	err := erase(name, guards, func(txn *pb.TxnRequest) (*pb.TxnResponse, error) { return kv.Txn(ctx, txn) })
	if errors.Is(err, errSuperseded) {
		return status.Errorf(codes.FailedPrecondition, "pontoon: another command has changed the adoption %s: repeat the deletion", name)
	}
	return err
}

// erase deletes all keys of an adoption's state. An adoption works with --max-txn-ops=3, so this may take two
// transactions. The record then goes last, so that an interrupted command can be repeated.
func erase(name string, guards []*pb.Compare, send func(*pb.TxnRequest) (*pb.TxnResponse, error)) error {
	commit := func(ops []*pb.RequestOp) error {
		resp, err := send(&pb.TxnRequest{Compare: guards, Success: ops, Failure: []*pb.RequestOp{getOp(RecordPrefix+name, 0)}})
		if err == nil && !resp.Succeeded && found(resp.Responses[0]) != nil {
			return errSuperseded
		}
		return err
	}
	key := func(prefix string) *pb.RequestOp { return deleteOp([]byte(prefix+name), nil) }
	lists := []*pb.RequestOp{deleteOp([]byte(leasePrefix+name+"/"), []byte(leasePrefix+name+"0")), key(tenantsPrefix)}
	record := []*pb.RequestOp{key(RecordPrefix), key(ownerPrefix), key(alivePrefix)}
	if err := commit(slices.Concat(lists, record)); !errors.Is(err, rpctypes.ErrGRPCTooManyOps) {
		return err
	}
	if err := commit(lists); err != nil {
		return err
	}
	return commit(record)
}

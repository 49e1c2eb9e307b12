package adopt

import (
	"context"
	"errors"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/adopt/gate"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// Erase deletes the state of a finished adoption, unless its record has changed.
func Erase(ctx context.Context, kv pb.KVServer, name string, modRevision int64) error {
	guards := []*pb.Compare{gate.Modified(RecordPrefix+name, pb.Compare_EQUAL, modRevision)}
	_, err := erase(name, func(ops []*pb.RequestOp) (*pb.TxnResponse, error) {
		return kv.Txn(ctx, &pb.TxnRequest{Compare: guards, Success: ops})
	})
	return err
}

// erase deletes all keys of an adoption's state. An adoption works with --max-txn-ops=3, so this may take two
// transactions. The record then goes last: it is valid without its lists, and lets an interrupted command be repeated.
func erase(name string, commit func([]*pb.RequestOp) (*pb.TxnResponse, error)) (*pb.TxnResponse, error) {
	key := func(prefix string) *pb.RequestOp { return deleteOp([]byte(prefix+name), nil) }
	lists := []*pb.RequestOp{deleteOp([]byte(leasePrefix+name+"/"), []byte(leasePrefix+name+"0")), key(tenantsPrefix)}
	record := []*pb.RequestOp{key(RecordPrefix), key(ownerPrefix), key(alivePrefix)}
	if resp, err := commit(slices.Concat(lists, record)); !errors.Is(err, rpctypes.ErrGRPCTooManyOps) {
		return resp, err
	}
	if _, err := commit(lists); err != nil {
		return nil, err
	}
	return commit(record)
}

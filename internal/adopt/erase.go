package adopt

import pb "go.etcd.io/etcd/api/v3/etcdserverpb"

// Erase returns a transaction that deletes the state of a finished adoption, unless its record has changed.
func Erase(name string, modRevision int64) *pb.TxnRequest {
	record := []byte(RecordPrefix + name)
	return &pb.TxnRequest{
		Compare: []*pb.Compare{{Key: record, Target: pb.Compare_MOD, TargetUnion: &pb.Compare_ModRevision{ModRevision: modRevision}}},
		Success: []*pb.RequestOp{
			deleteOp(record, nil), deleteOp([]byte(ownerPrefix+name), nil), deleteOp([]byte(alivePrefix+name), nil),
			deleteOp([]byte(leasePrefix+name+"/"), []byte(leasePrefix+name+"0")), deleteOp([]byte(tenantsPrefix+name), nil),
		},
	}
}

package api

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/router"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

// checkSpace refuses requests that would add data to a range with a replica on a full node. As in etcd, that
// includes every put, even in a branch of a Txn that may not be taken. Deletes are allowed. If a range or a
// node's state cannot be determined now, the request is not refused.
func (svc *Services) checkSpace(ctx context.Context, op proto.Message) error {
	full := svc.fullNodes()
	if len(full) == 0 {
		return nil
	}
	for _, key := range addedKeys(nil, op) {
		d, err := svc.client.RangeOf(ctx, key)
		// The local replicas were newer than the cache, but none has this key. Now the directory is asked.
		if errors.Is(err, router.ErrNoRoute) {
			d, err = svc.client.RangeOf(ctx, key)
		}
		switch {
		// The time of the request is up, and each further key would wait as long again.
		case router.IsContext(err):
			return router.TimeoutError(ctx, err)
		case err == nil && onAny(d, full) && svc.stillOnAny(ctx, key, full):
			return rpctypes.ErrGRPCNoSpace
		}
	}
	return nil
}

// stillOnAny asks the leader of a key's range whether the range has a replica on one of some nodes. The
// replica may have moved, and a refused request would never reach the leader that knows. If the leader does
// not answer, the cached descriptor counts.
func (svc *Services) stillOnAny(ctx context.Context, key []byte, nodes []ids.NodeID) bool {
	ctx, cancel := context.WithTimeout(ctx, svc.timeout)
	defer cancel()
	d, err := svc.client.LedRange(ctx, key)
	if err != nil {
		return true
	}
	nodes = slices.DeleteFunc(slices.Clone(nodes), func(n ids.NodeID) bool { _, has := d.On(n); return !has })
	return len(nodes) > 0 && (slices.Contains(nodes, svc.self) || svc.stillFull(ctx, nodes))
}

// fullFor is how long a node's answer that it is full stays valid. Without it, thousands of refused puts
// would each ask.
const fullFor = 100 * time.Millisecond

// stillFull asks nodes whether any of them is still full. Reports about full nodes arrive seconds after space
// was freed, but a client that has freed space puts at once. A node that does not answer counts as full.
func (svc *Services) stillFull(ctx context.Context, nodes []ids.NodeID) bool {
	now := time.Now()
	svc.full.Lock()
	known := slices.ContainsFunc(nodes, func(n ids.NodeID) bool { return now.Sub(svc.full.said[n]) < fullFor })
	svc.full.Unlock()
	if known {
		return true
	}
	// One range is enough here. Without any, the node would describe all its ranges.
	req := &pontoonpb.NodeStatusRequest{Ranges: []uint64{uint64(ids.SystemRange)}}
	answers := make(chan ids.NodeID, len(nodes)) // 0: accepts writes again
	for _, n := range nodes {
		svc.admin.AskNode(ctx, n, req, func(resp *pontoonpb.NodeStatusResponse, err error) {
			if err == nil && resp.HasRoom {
				n = 0
			}
			answers <- n
		})
	}
	for range nodes {
		select {
		case n := <-answers:
			if n != 0 {
				svc.full.Lock()
				if svc.full.said == nil {
					svc.full.said = make(map[ids.NodeID]time.Time)
				}
				svc.full.said[n] = time.Now()
				svc.full.Unlock()
				return true
			}
		case <-ctx.Done():
			return true
		}
	}
	return false
}

// recheckTimeout is how long a listing of alarms waits for the members that they name.
const recheckTimeout = time.Second

// currentAlarms returns the alarms, without NOSPACE of members that accept writes again but have not reported it
// yet. Runbooks list the alarms right after freeing space.
func currentAlarms(ctx context.Context, svc *Services) []*pb.AlarmMember {
	ctx, cancel := context.WithTimeout(ctx, recheckTimeout)
	defer cancel()
	alarms := slices.Clone(svc.cluster.Alarms())
	var wg sync.WaitGroup
	for i, a := range alarms {
		if n := ids.NodeID(a.MemberID); a.Alarm == pb.AlarmType_NOSPACE && n != svc.self {
			wg.Go(func() {
				if !svc.stillFull(ctx, []ids.NodeID{n}) {
					alarms[i] = nil
				}
			})
		}
	}
	wg.Wait()
	return slices.DeleteFunc(alarms, func(a *pb.AlarmMember) bool { return a == nil })
}

func (svc *Services) fullNodes() (nodes []ids.NodeID) {
	for _, a := range svc.cluster.Alarms() {
		if a.Alarm == pb.AlarmType_NOSPACE {
			nodes = append(nodes, ids.NodeID(a.MemberID))
		}
	}
	return nodes
}

func onAny(d *ids.Descriptor, nodes []ids.NodeID) bool {
	for _, n := range nodes {
		if _, ok := d.On(n); ok {
			return true
		}
	}
	return false
}

// addedKeys appends the addressed keys that a request may add data to.
func addedKeys(keys [][]byte, op proto.Message) [][]byte {
	switch r := op.(type) {
	case *pb.PutRequest:
		if bytes.HasPrefix(r.Key, []byte(gate.StatePrefix)) {
			return keys // an adoption that has filled the disks writes its record in order to delete its copy
		}
		return append(keys, ids.UserKey(r.Key))
	case *pb.LeaseGrantRequest:
		return append(keys, ids.LeaseKey(r.ID))
	case *pb.TxnRequest:
		for _, branch := range [][]*pb.RequestOp{r.Success, r.Failure} {
			for _, o := range branch {
				if put := o.GetRequestPut(); put != nil {
					keys = addedKeys(keys, put)
				} else if txn := o.GetRequestTxn(); txn != nil {
					keys = addedKeys(keys, txn)
				}
			}
		}
	}
	return keys
}

package api

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// TestFullNodeElsewhere: the first request after a node's start is for a range that the node only knows from
// the directory. If a full node accepts writes again, requests succeed before its next report has arrived.
func TestFullNodeElsewhere(t *testing.T) {
	bubble(t, 4, []string{"g"}, func(c *fakeCluster) {
		n, full := c.nodes[1], c.nodes[4]
		n.alarms = []*pb.AlarmMember{{MemberID: 4, Alarm: pb.AlarmType_NOSPACE}}
		full.alarms = n.alarms
		if _, err := n.services.KV().Put(context.Background(), put("h", "1")); !errors.Is(err, rpctypes.ErrGRPCNoSpace) {
			t.Errorf("a put to a full node: %v", err)
		}
		n.put(t, gate.StatePrefix+"record/a", "1")
		n.put(t, "a", "1")
		full.alarms = nil // the other nodes hear of this later
		time.Sleep(fullFor)
		n.put(t, "h", "1")
	})
}

// TestFullNodeWithoutDirectory: the ranges of a request's keys cannot be found. The request then takes no
// longer than others, however many keys it has.
func TestFullNodeWithoutDirectory(t *testing.T) {
	bubble(t, 4, []string{"g"}, func(c *fakeCluster) {
		n := c.nodes[1]
		n.alarms = []*pb.AlarmMember{{MemberID: 4, Alarm: pb.AlarmType_NOSPACE}}
		c.NoDirectory.Store(true)
		txn := &pb.TxnRequest{}
		for i := range 20 {
			txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put(fmt.Sprint("h", i), "1")}})
		}
		begun := time.Now()
		_, err := n.services.KV().Txn(context.Background(), txn)
		took := time.Since(begun)
		if !errors.Is(err, rpctypes.ErrGRPCTimeout) || took > n.services.timeout+time.Second {
			t.Errorf("after %v: %v", took, err)
		}
	})
}

// TestAlarmListIsCurrent: a member that has freed space is not listed any more, even before its next report.
func TestAlarmListIsCurrent(t *testing.T) {
	bubble(t, 4, nil, func(c *fakeCluster) {
		n := c.nodes[1]
		n.alarms = []*pb.AlarmMember{{MemberID: 3, Alarm: pb.AlarmType_NOSPACE}, {MemberID: 4, Alarm: pb.AlarmType_NOSPACE}}
		c.nodes[4].alarms = n.alarms
		resp, err := n.services.Maintenance().Alarm(context.Background(), &pb.AlarmRequest{})
		if err != nil || len(resp.Alarms) != 1 || resp.Alarms[0].MemberID != 4 {
			t.Errorf("got %v, %v; want only member 4", resp, err)
		}
	})
}

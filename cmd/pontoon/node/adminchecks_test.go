package node

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func errorOf[T any](_ T, err error) error { return err }

// TestServerRejectsBadRequests sends the admin API what the command line would not send.
func TestServerRejectsBadRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := operate(t, "abcd", nil)
		a, ctx, id := o.admin(), o.ctx, o.at("k").Range.Id
		var on, off []uint64
		o.await("a node lacks the range", time.Minute, func() bool { on, off = o.nodesOf("k"); return len(off) > 0 })
		put := func(name, value string) error {
			return errorOf(a.SettingPut(ctx, &pontoonpb.SettingRecord{Name: name, Value: []byte(value)}))
		}
		state := func(node uint64, s pontoonpb.NodeState) error {
			return errorOf(a.NodeState(ctx, &pontoonpb.SetNodeState{Node: node, State: s}))
		}
		rejected := func(err error, code codes.Code, want string) {
			t.Helper()
			if status.Code(err) != code || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want %v with %q", err, code, want)
			}
		}
		const hourly = `"every":3600000000000,"full":3600000000000`
		negative := &pontoonpb.SettingRecord{Name: "balance", Value: []byte(`{"replicas":-1}`)}
		for _, tc := range []struct {
			err  error
			want string
		}{
			{errorOf(a.SettingPut(ctx, negative)), "1 to 9"},
			{o.node().client.PutSetting(ctx, negative.Name, negative.Value), "1 to 9"}, // as a node of 0.3.0 forwards it
			{errorOf(a.Plan(ctx, &pontoonpb.PlanQuery{SupposeSettings: []*pontoonpb.SettingRecord{negative}})), "1 to 9"},
			{put("", "x"), "setting name"},
			{put("balance", "x"), "JSON object"},
			{put("balance", `{"replica":3}`), "unknown rebalancing setting"},
			{put("balance", `{"paused":{"all":true}}`), "unknown scheduler"},
			{put("balance", `{"leaderPolicy":7}`), "gathered"},
			{put("balance", `{"preferredZone":"zone="}`), "NAME=VALUE"},
			{put("replication", "5"), "members"},
			{put("leaders", "spread"), "leaderPolicy"},
			{put("paused", "merge"), "invalid value"},
			{put("events", "x"), "records its events"},
			{put("quota/prefix/a", `{"keys":-1}`), "invalid limit"},
			{put("quota/prefix/a", `{"keys":1,"byte":1}`), "unknown field"},
			{put("quota/user/u", `{"bytes":1}`), "only to a prefix"},
			{put("rule/a", `{"prefix":"a","replica":5}`), "unknown field"},
			{put("rules", `{"set":[{"prefix":"a"},{"prefix":"a"}]}`), "two rules"},
			{put("backup/schedule/"+t.TempDir(), `{"every":1}`), "at least 10s"},
			{put("backup/schedule/"+t.TempDir(), `{"holdMax":-1,`+hourly+`}`), "hold-max"},
			{put("backup/schedule/relative", `{`+hourly+`}`), "absolute path"},
			{put("backup/request/s3:/b", `{"id":"1"}`), "invalid location"},
			{put("backup/request/"+t.TempDir(), `{"id":"1","recipients":["x"],"plaintext":true}`), "not both"},
			{state(on[0], 259), "node state"},
			{errorOf(a.Plan(ctx, &pontoonpb.PlanQuery{Suppose: &pontoonpb.SetNodeState{Node: on[0], State: -1}})), "node state"},
			{errorOf(a.RangeSplit(ctx, &pontoonpb.RangeSplitRequest{Key: []byte("k"), KeepSeconds: -1})), "duration"},
			{errorOf(a.RangeTransfer(ctx, &pontoonpb.RangeTransferRequest{RangeId: id, To: on[0], PinSeconds: -1})), "duration"},
			{errorOf(a.RangeMove(ctx, &pontoonpb.RangeMoveRequest{RangeId: id, From: on[0], To: off[0], PinSeconds: 1 << 40})), "a year"},
		} {
			rejected(tc.err, codes.InvalidArgument, tc.want)
		}
		if jobs := o.jobs(); len(jobs) > 0 {
			t.Errorf("rejected requests have started jobs: %v", jobs)
		}

		noError(t, put("balance", `{"paused":{"decommission":true,"repair":true}}`))
		var nodes []uint64
		for _, m := range o.ms {
			nodes = append(nodes, uint64(m.n.ID()))
		}
		o.ms[0].stop()
		time.Sleep(10 * time.Second)
		const leaving = pontoonpb.NodeState_NODE_LEAVING
		rejected(state(nodes[0], leaving), codes.FailedPrecondition, "unreachable")
		rejected(state(nodes[1], pontoonpb.NodeState_NODE_GONE), codes.FailedPrecondition, "still live")
		rejected(state(nodes[1], leaving), codes.FailedPrecondition, "--force")
		o.setState(nodes[1], leaving)
		o.setState(nodes[2], leaving)
		rejected(state(nodes[3], leaving), codes.FailedPrecondition, "no other live node")
	})
}

// TestPlannerPanicIsReported makes the planner panic with a default that only an embedding program can configure.
func TestPlannerPanicIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := operate(t, "abc", func(c *Config) { c.Balance.Replicas = -1 })
		reported := func() bool {
			all := checked(o.admin().Overview(o.ctx, &pontoonpb.OverviewRequest{})).Problems
			return slices.ContainsFunc(all, func(p *pontoonpb.Problem) bool { return p.Kind == "planner-failed" })
		}
		noError(t, o.node().PutSetting(o.ctx, "balance", nil))
		o.await("the problem is reported", time.Minute, reported)
		drain := &pontoonpb.SetNodeState{Node: uint64(o.node().ID()), State: pontoonpb.NodeState_NODE_DRAINING}
		if _, err := o.admin().Plan(o.ctx, &pontoonpb.PlanQuery{Suppose: drain}); status.Code(err) != codes.Internal {
			t.Errorf("a preview returns %v", err)
		}
		time.Sleep(5 * time.Second) // several plans fail
		checked(o.node().KV().Put(o.ctx, &pb.PutRequest{Key: []byte("k")}))
		noError(t, o.node().PutSetting(o.ctx, "balance", []byte(`{"replicas":3}`)))
		o.await("the problem ends", time.Minute, func() bool { return !reported() })
	})
}

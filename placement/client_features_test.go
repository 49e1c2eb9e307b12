package placement

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

// oldLeader answers like a placement leader that has some features, and accepts every call.
type oldLeader struct {
	transport.Transport
	features []string
	accepted int
}

func (l *oldLeader) Alive(ids.NodeID) bool { return true }

func (l *oldLeader) Go(_ context.Context, _ ids.NodeID, _ transport.Method, payload []byte, done func([]byte, error)) {
	var call pontoonpb.PlacementCall
	if err := proto.Unmarshal(payload, &call); err == nil && call.GetReport() == nil {
		l.accepted++
	}
	done(proto.Marshal(&pontoonpb.PlacementReply{Features: l.features}))
}

func TestOldLeaderGetsNoNewFeature(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, leader := t.Context(), &oldLeader{}
		c, err := NewClient(ClientConfig{Node: 1, Nodes: []ids.NodeID{2}, Transport: leader})
		if err != nil {
			t.Fatal(err)
		}
		put := func(name, value string) func() error {
			return func() error { return c.PutSetting(ctx, name, []byte(value)) }
		}
		strict := &pontoonpb.SettingRecord{Name: rule.BatchSetting, Value: []byte(`{"set":[{"prefix":"a","require":["zone=a"],"fallback":false}]}`)}
		for name, change := range map[string]func() error{
			"strict rule": put(strict.Name, string(strict.Value)),
			"forgetting a tenant": func() error {
				forget := &pontoonpb.PlacementCall_Auth{Auth: &pontoonpb.AuthCommand{Method: "TenantForget"}}
				_, err := c.call(ctx, &pontoonpb.PlacementCall{Kind: forget}, false)
				return err
			},
			"preview": func() error {
				_, err := c.Plan(ctx, &pontoonpb.PlanQuery{SupposeSettings: []*pontoonpb.SettingRecord{strict}})
				return err
			},
		} {
			*leader = oldLeader{features: catalog.Baseline()}
			if err := change(); err == nil || !strings.Contains(err.Error(), "finish-upgrade") || leader.accepted > 0 {
				t.Errorf("%s: %v, and the leader got %d calls", name, err, leader.accepted)
			}
			leader.features = catalog.Features()
			if err := change(); err != nil {
				t.Errorf("%s after the upgrade: %v", name, err)
			}
		}
		*leader = oldLeader{features: catalog.Baseline()}
		if err := put("quota/user/a", `{"writes":2}`)(); err != nil {
			t.Errorf("a write quota: %v", err)
		}
		if c.FinishUpgrade(ctx) == nil {
			t.Error("the upgrade counts as finished")
		}
	})
}

func (*oldLeader) Pace() *pace.Meter { return nil }

package placement

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

// oldLeader answers like a placement leader that has some features, and accepts every call.
type oldLeader struct {
	transport.Transport
	features []string
	accepted int
	token    uint64 // of the last call
	tenant   bool   // the last call named one
}

func (l *oldLeader) Alive(ids.NodeID) bool { return true }

func (l *oldLeader) Go(_ context.Context, _ ids.NodeID, _ transport.Method, payload []byte, done func([]byte, error)) {
	var call pontoonpb.PlacementCall
	if err := proto.Unmarshal(payload, &call); err == nil && call.GetReport() == nil {
		l.accepted++
		l.token = call.GetPutSetting().GetFencingToken()
		l.tenant = call.GetPutSetting().GetTenant() != nil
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
		for name, change := range map[string]func() error{
			"read quota":       put("quota/user/a", `{"reads":2}`),
			"connection quota": put("quota/user/a", `{"connections":2}`),
			"lease quota":      put("quota/user/a", `{"leases":2}`),
			"fence":            put("adopt/closed/moved.a", "{}"),
			"labels":           func() error { return c.SetLabels(ctx, 1, map[string]string{"zone": "a"}) },
			"namespace": func() error {
				set := &pontoonpb.PlacementCall_Auth{Auth: &pontoonpb.AuthCommand{Method: "NamespaceSet"}}
				_, err := c.call(ctx, &pontoonpb.PlacementCall{Kind: set}, false)
				return err
			},
			"preview": func() error {
				set := &pontoonpb.SettingRecord{Name: "quota/user/a", Value: []byte(`{"reads":2}`)}
				_, err := c.Plan(ctx, &pontoonpb.PlanQuery{SupposeSettings: []*pontoonpb.SettingRecord{set}})
				return err
			},
		} {
			*leader = oldLeader{}
			if err := change(); err == nil || !strings.Contains(err.Error(), "finish-upgrade") || leader.accepted > 0 {
				t.Errorf("%s: %v, and the leader got %d calls", name, err, leader.accepted)
			}
			leader.features = catalog.Features()
			if err := change(); err != nil {
				t.Errorf("%s after the upgrade: %v", name, err)
			}
		}
		*leader = oldLeader{}
		if err := put("quota/user/a", `{"writes":2}`)(); err != nil {
			t.Errorf("a write quota: %v", err)
		}
		if c.FinishUpgrade(ctx) == nil {
			t.Error("the upgrade counts as finished")
		}
	})
}

func TestFencingTokenWaitsForUpgrade(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for want, features := range map[uint64][]string{0: nil, 7: catalog.Features()} {
			leader := &oldLeader{features: features}
			c, err := NewClient(ClientConfig{Node: 1, Nodes: []ids.NodeID{2}, Transport: leader})
			if err != nil {
				t.Fatal(err)
			}
			if err := c.PutSettingWithToken(t.Context(), "adopt/closed/a", nil, 7); err != nil || leader.accepted != 1 || leader.token != want {
				t.Errorf("the leader got %d calls with the token %d, expected one with %d: %v", leader.accepted, leader.token, want, err)
			}
		}
	})
}

func TestQuotaNamesTenantAfterUpgrade(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for want, features := range map[bool][]string{false: {catalog.FeatureTenants}, true: catalog.Features()} {
			leader := &oldLeader{features: features}
			c, err := NewClient(ClientConfig{Node: 1, Nodes: []ids.NodeID{2}, Transport: leader})
			if err != nil {
				t.Fatal(err)
			}
			err = c.Tenancy().PutQuota(t.Context(), &pontoonpb.AuthTenant{Prefix: []byte("/a/")}, "quota/user/a", nil)
			if err != nil || leader.accepted != 1 || leader.tenant != want {
				t.Errorf("with %v, the leader got %d calls (with a tenant: %t): %v", features, leader.accepted, leader.tenant, err)
			}
		}
	})
}

func (*oldLeader) Pace() *pace.Meter { return nil }

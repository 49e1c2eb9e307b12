package control

import (
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// quotaCase is a placement leader with two ranges and a quota of 100 keys and 1000 bytes for /a/.
type quotaCase struct {
	t   *testing.T
	s   reports
	k   *catalog.Catalog
	now time.Duration
}

func newQuotaCase(t *testing.T) *quotaCase {
	c := &quotaCase{t: t, now: time.Hour}
	cut := ids.UserKey([]byte("/a/5"))
	on := []ids.ReplicaDesc{{Node: 1, Replica: 1}}
	c.k = catalog.New(catalog.Bootstrap{Ranges: []*ids.Descriptor{
		{ID: 3, Span: ids.Span{Start: ids.UserSpace.Start, End: cut}, Generation: 2, Replicas: on},
		{ID: 4, Span: ids.Span{Start: cut, End: ids.UserSpace.End}, Generation: 2, Replicas: on},
	}})
	c.set(quota.Limits{Keys: 100, Bytes: 1000})
	c.s.forget()
	return c
}

func (c *quotaCase) set(l quota.Limits) {
	q := quota.Quota{Prefix: "/a/", Limits: l}
	c.k.Apply(&pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_PutSetting{
		PutSetting: &pontoonpb.SettingRecord{Name: q.Setting(), Value: q.Value()}}})
}

// report reports a range. It returns the level that the quota has then.
func (c *quotaCase) report(id, generation, keys, bytes uint64, known bool) quota.Level {
	c.t.Helper()
	c.now += quotaEvery
	r := &pontoonpb.RangeReport{RangeId: id, Term: 6, Generation: generation, QuotasUnknown: !known}
	if known {
		r.Quotas = []*pontoonpb.QuotaUse{{Quota: "quota/prefix//a/", Keys: keys, Bytes: bytes}}
	}
	if c.s.take(c.now, &pontoonpb.NodeReport{Node: 1, Ranges: []*pontoonpb.RangeReport{r}}) {
		c.s.take(c.now, &pontoonpb.NodeReport{Node: 1, Whole: true, Ranges: []*pontoonpb.RangeReport{r}})
	}
	return c.level(false)
}

func (c *quotaCase) level(listening bool) quota.Level {
	c.t.Helper()
	states := c.s.quotaStates(c.now, c.k, listening, zap.NewNop())
	if len(states) != 1 {
		c.t.Fatalf("%d quotas instead of 1", len(states))
	}
	return quota.Level(states[0].Full)
}

// TestQuotaLevels: a prefix is full at its limit, and has space again at 95 % of it. In between nothing
// changes, whichever way it goes.
func TestQuotaLevels(t *testing.T) {
	c := newQuotaCase(t)
	c.report(4, 2, 10, 100, true)
	for i, step := range []struct {
		keys, bytes uint64
		want        quota.Level
	}{
		{89, 0, quota.HasSpace}, {90, 0, quota.NoNewKeys}, {89, 0, quota.NoNewKeys}, {90, 0, quota.NoNewKeys},
		{86, 0, quota.NoNewKeys}, {85, 0, quota.HasSpace}, {89, 0, quota.HasSpace}, {90, 0, quota.NoNewKeys},
		{500, 0, quota.NoNewKeys}, {0, 0, quota.HasSpace},
		{
			0, 899, quota.HasSpace,
		}, {0, 900, quota.NoNewKeys}, {0, 999, quota.NoNewKeys}, {0, 1000, quota.NoChanges},
		{
			0, 950, quota.NoChanges,
		}, {0, 940, quota.NoNewKeys}, {0, 851, quota.NoNewKeys}, {0, 850, quota.HasSpace},
	} {
		if l := c.report(3, 2, step.keys, step.bytes, true); l != step.want {
			t.Errorf("step %d, with %d keys and %d bytes: level %d, want %d",
				i, step.keys, step.bytes, l, step.want)
		}
	}
}

// TestNewQuota: a quota is not counted before a range has reported what it has under it.
func TestNewQuota(t *testing.T) {
	c := newQuotaCase(t)
	if c.level(false); !c.s.quotas.states["quota/prefix//a/"].GetCounting() {
		t.Error("no key is said to be there before any were counted")
	}
	c.report(3, 2, 50, 0, true)
	if c.s.quotas.states["quota/prefix//a/"].GetCounting() {
		t.Error("it is still counting")
	}
}

// TestQuotaUncounted: nothing ends while some range is not counted, or has changed since its report.
func TestQuotaUncounted(t *testing.T) {
	c := newQuotaCase(t)
	c.report(4, 2, 50, 0, true)
	if c.report(3, 2, 50, 0, true) != quota.NoNewKeys {
		t.Fatal("it is not full")
	}
	if c.report(3, 2, 0, 0, false) != quota.NoNewKeys {
		t.Error("it has space while a range counts")
	}
	if c.report(3, 1, 0, 0, true) != quota.NoNewKeys {
		t.Error("it has space by a report from before a split")
	}
	if c.report(3, 2, 50, 0, true) != quota.NoNewKeys || c.report(3, 2, 0, 0, true) != quota.HasSpace {
		t.Error("it is not what was counted")
	}
	c.report(3, 2, 50, 0, true)
	if c.set(quota.Limits{Keys: 103}); c.level(false) != quota.HasSpace {
		t.Error("a greater limit does not count at once")
	}
}

// addTenant gives the quota's prefix to a tenant that was created at the given revision.
func (c *quotaCase) addTenant(created int64) {
	for _, change := range []struct {
		method  string
		request proto.Message
	}{
		{"UserAdd", &pb.AuthUserAddRequest{Name: "root", Options: &authpb.UserAddOptions{NoPassword: true}}},
		{"UserGrantRole", &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}},
		{"AuthEnable", &pb.AuthEnableRequest{}},
	} {
		request, _ := proto.Marshal(change.request)
		if r, _ := c.k.Auth().Apply(&pontoonpb.AuthCommand{
			Method: change.method, Request: request, Caller: &pontoonpb.AuthCaller{Internal: true}, TokenKey: make([]byte, 32),
		}); r.Err != nil {
			c.t.Fatal(r.Err)
		}
	}
	if err := c.k.Auth().RestoreTenants([]*pontoonpb.AuthTenant{{Name: "a", Prefix: []byte("/a/"), Created: created, Start: created}}); err != nil {
		c.t.Fatal(err)
	}
}

// A node that has not heard of a new tenant yet still measures what its predecessor left.
func TestReportsOfPredecessor(t *testing.T) {
	const created = 50
	for name, tc := range map[string]struct {
		start int64 // of the tenant that the node knows
		want  quota.Level
	}{
		"no tenant":       {-1, quota.HasSpace},
		"the predecessor": {created - 1, quota.HasSpace},
		"this tenant":     {created, quota.NoChanges},
		"a node of 0.6.0": {0, quota.NoChanges},
	} {
		c := newQuotaCase(t)
		c.addTenant(created)
		c.report(3, 2, 0, 5000, true) // the quota is full
		c.s.ranges[3].report.Quotas[0].TenantStart = tc.start
		if c.now += quotaEvery; c.level(false) != tc.want {
			t.Errorf("%s: level %d, want %d", name, c.level(false), tc.want)
		}
	}
}

// The nodes still report the old level, and a range that is not counted would keep it.
func TestRemovedQuotaOfTenantIsNotFull(t *testing.T) {
	c := newQuotaCase(t)
	c.addTenant(0)
	c.report(3, 2, 100, 0, true)
	c.report(3, 2, 0, 0, false)
	c.s.take(c.now, &pontoonpb.NodeReport{Node: 1, Quotas: []*pontoonpb.QuotaDemand{{Quota: "quota/prefix//a/", Full: uint32(quota.NoNewKeys)}}})
	if c.now += quotaEvery; c.level(false) != quota.NoNewKeys {
		t.Fatal("it is not full")
	}
	c.k.Apply(&pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_PutSetting{
		PutSetting: &pontoonpb.SettingRecord{Name: "quota/prefix//a/"}}})
	if c.level(false) != quota.HasSpace || len(c.s.quotaUse()) > 0 {
		t.Errorf("without a quota, the tenant is full or has the metrics %v", c.s.quotaUse())
	}
}

// TestQuotaNewLeader: a new placement leader learns from the nodes what was full, and ends it only after all
// have reported.
func TestQuotaNewLeader(t *testing.T) {
	c := newQuotaCase(t)
	c.s.take(c.now, &pontoonpb.NodeReport{Node: 1, Whole: true, Quotas: []*pontoonpb.QuotaDemand{
		{Quota: "quota/prefix//a/", Full: uint32(quota.NoNewKeys)}}})
	if c.level(true) != quota.NoNewKeys {
		t.Error("the new leader has forgotten that the prefix is full")
	}
	if c.report(3, 2, 97, 0, true) != quota.NoNewKeys {
		t.Error("at 97 % it has space")
	}
	if c.report(3, 2, 95, 0, true) != quota.HasSpace {
		t.Error("at 95 % it has none")
	}
}

// TestWriteShares: the nodes get all of the limit and no more. A node gets what it asks, if all of it fits.
func TestWriteShares(t *testing.T) {
	for _, asked := range [][]float64{{0, 0, 0}, {90, 5, 0}, {50, 50, 0}, {1000, 0, 0}, {300, 200, 100}} {
		all, sum := 0.0, 0.0
		for _, a := range asked {
			all += a
		}
		for _, a := range asked {
			share := rateShare(100, a, all, len(asked))
			if sum += share; all <= 100 && share < a || share < 3 && all != 100 && all != 95 {
				t.Errorf("of %v, the node that asks for %v gets %v", asked, a, share)
			}
		}
		if math.Abs(sum-100) > 0.001 {
			t.Errorf("of %v, all get %v together", asked, sum)
		}
	}
}

// TestOnlyUsedQuotasTravel: a node gets all quotas when one has changed, and otherwise only those in use.
func TestOnlyUsedQuotasTravel(t *testing.T) {
	c := newQuotaCase(t)
	for i := 1; i < quota.Max; i++ {
		q := quota.Quota{User: fmt.Sprint(i), Connections: 1}
		c.k.Apply(&pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_PutSetting{
			PutSetting: &pontoonpb.SettingRecord{Name: q.Setting(), Value: q.Value()}}})
	}
	var tables [3]quota.Table
	exchange := func(node uint64, want int) {
		t.Helper()
		c.now += quotaEvery
		table, reply := &tables[node], &pontoonpb.PlacementReply{}
		r := &pontoonpb.NodeReport{Node: node, Whole: true, Quotas: table.Demand(), QuotaDigest: table.Digest()}
		c.s.take(c.now, r)
		c.s.shareQuotas(r, c.now, c.s.quotaStates(c.now, c.k, false, zap.NewNop()), reply)
		if table.Update(reply); len(reply.Quotas) != want || len(r.Quotas) > 1 {
			t.Fatalf("node %d sent %d quotas and got %d, want %d", node, len(r.Quotas), len(reply.Quotas), want)
		}
	}
	exchange(1, quota.Max)
	exchange(2, quota.Max)
	first := tables[1].AdmitConnection("7")
	exchange(1, 1)
	exchange(2, 1)
	second := tables[2].AdmitConnection("7")
	tables[1].ReleaseConnection("7")
	exchange(1, 0)
	exchange(2, 0)
	if third := tables[2].AdmitConnection("7"); first != nil || status.Code(second) != codes.Unavailable || third != nil {
		t.Errorf("got %v, %v and %v; want only the second connection rejected", first, second, third)
	}
	c.set(quota.Limits{Keys: 1})
	exchange(1, quota.Max)
}

package admincmd

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cmdtest"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// tenantScene is a cluster with the tenant blue. Of its six nodes, n1 to n3 have the label pool=a, and the others pool=b.
type tenantScene struct {
	tenant *pontoonpb.AuthTenant
	plan   *pontoonpb.PlanReply
	ranges []*pontoonpb.RangeInfo
}

func newTenantScene() *tenantScene {
	s := &tenantScene{
		tenant: &pontoonpb.AuthTenant{Name: "blue", Prefix: []byte("/blue/")},
		plan:   &pontoonpb.PlanReply{Rules: &pontoonpb.RuleReport{}},
	}
	for i, pool := range []string{"a", "a", "a", "b", "b", "b"} {
		name := fmt.Sprint("n", i+1)
		record := &pontoonpb.NodeRecord{
			Id: uint64(i + 1), Name: name, ClientUrls: []string{"http://" + name}, Labels: map[string]string{"pool": pool},
		}
		s.plan.Nodes = append(s.plan.Nodes, &pontoonpb.NodeStanding{Node: record, Live: true})
	}
	return s
}

func (s *tenantScene) node(id int) *pontoonpb.NodeStanding { return s.plan.Nodes[id-1] }

// addRule adds a strict rule for three replicas.
func (s *tenantScene) addRule(prefix string, require ...string) *pontoonpb.RuleStatus {
	r := &pontoonpb.RuleStatus{Prefix: prefix, Require: require, Voters: 3, Strict: len(require) > 0}
	s.plan.Rules.Rules = append(s.plan.Rules.Rules, r)
	return r
}

// addRange adds a range that is larger than the earlier ones.
func (s *tenantScene) addRange(start, end string, nodes ...uint64) *pontoonpb.Descriptor {
	d := &pontoonpb.Descriptor{Start: ids.UserKey([]byte(start)), End: ids.UserKey([]byte(end))}
	for _, n := range nodes {
		d.Replicas = append(d.Replicas, &pontoonpb.ReplicaDescriptor{Node: n, Replica: n})
	}
	s.ranges = append(s.ranges, &pontoonpb.RangeInfo{Range: d, SizeBytes: uint64(len(s.ranges))})
	return d
}

// pin gives the tenant a rule and a range on n1 to n3.
func (s *tenantScene) pin() *pontoonpb.Descriptor {
	s.addRule("/blue/", "pool=a")
	return s.addRange("/blue/", "/blue0", 1, 2, 3)
}

func (s *tenantScene) placement() *tenantPlacement {
	return newTenantLayout(s.tenant, s.plan, s.ranges).placement()
}

func TestTenantPlacement(t *testing.T) {
	const firstThree = "node-name=n1,node-name=n2,node-name=n3"
	for _, tc := range []struct {
		name   string
		setUp  func(s *tenantScene)
		state  string
		nodes  string
		flags  string // of the suggested rule
		advice string
	}{
		{name: "no rule", state: placedAnywhere, flags: "--require node-name=n2,node-name=n4,node-name=n6 --fallback",
			setUp: func(s *tenantScene) {
				s.addRange("/a", "/blue/m", 1, 2, 3)
				s.addRange("/blue/m", "/z", 2, 4, 6)
			}},
		{name: "as many nodes as replicas", state: placedEverywhere, nodes: "n1, n2, n3",
			setUp: func(s *tenantScene) {
				s.plan.Nodes = s.plan.Nodes[:3]
				s.addRange("/a", "/z", 1, 2, 3)
			}},
		{name: "its own rule", state: placedPinned, nodes: "n1, n2, n3", setUp: func(s *tenantScene) { s.pin() }},
		{name: "a shared rule that is pending for a neighbor", state: placedPinned, nodes: "n4, n5, n6",
			setUp: func(s *tenantScene) {
				s.addRule("/b", "pool=b").Pending = 1
				s.addRange("/b", "/brown/", 4, 5, 6)
			}},
		{name: "only a neighbor's rule", state: placedAnywhere, flags: "--require " + firstThree + " --fallback",
			setUp: func(s *tenantScene) {
				s.addRule("/blue0", "pool=a")
				s.addRange("/a", "/blue0", 1, 2, 3)
			}},
		{name: "a rule that excludes no node", state: placedAnywhere,
			flags: "--replicas 3 --require " + firstThree + " --forbid pool=c --leaders pool=a --fallback",
			setUp: func(s *tenantScene) {
				r := s.addRule("")
				r.Replicas, r.Forbid, r.Leaders = 3, []string{"pool=c"}, []string{"pool=a"}
				s.addRange("/a", "/z", 1, 2, 3)
			}},
		{name: "a strict rule with a spare node", state: placedConfined, nodes: "n1, n2, n3", flags: "--require pool=a," + firstThree,
			setUp: func(s *tenantScene) {
				s.pin()
				s.node(4).Node.Labels["pool"] = "a"
			}},
		{name: "a rule for a part", state: placedAnywhere, flags: "--require " + firstThree + " --fallback", advice: `"/blue/events/"`,
			setUp: func(s *tenantScene) {
				s.addRule("/blue/events/", "pool=b")
				s.addRange("/a", "/blue/events/", 1, 2, 3)
				s.addRange("/blue/events0", "/z", 1, 2, 3)
				s.addRange("/blue/events/", "/blue/events0", 4, 5, 6)
			}},
		{name: "a part on other nodes", state: placedConfined, advice: `"/blue/e"`, flags: "--require pool=a," + firstThree,
			nodes: "n1 (only some keys), n2, n3, n4 (only some keys)",
			setUp: func(s *tenantScene) {
				s.addRule("/blue/", "pool=a")
				s.addRule("/blue/e", "pool=a", "pool=b").Forbid = []string{"disk=hdd"}
				s.node(6).Node.Labels["disk"] = "hdd"
				s.addRange("/blue/", "/blue/e", 1, 2, 3)
				s.addRange("/blue/f", "/blue0", 1, 2, 3)
				s.addRange("/blue/e", "/blue/f", 2, 3, 4)
			}},
		{name: "not split yet", state: placedPending, advice: `"/blue/"`,
			setUp: func(s *tenantScene) { s.pin().Start = ids.UserKey([]byte("/a")) }},
		{name: "not moved yet", state: placedPending, setUp: func(s *tenantScene) { s.pin().Replicas[0].Node = 4 }},
		{name: "a rule that cannot be met", state: placedPending, advice: "cannot be met: no node has disk=ssd",
			setUp: func(s *tenantScene) {
				s.addRule("/blue/", "disk=ssd").Unmet = "no node has disk=ssd"
				s.addRange("/blue/", "/blue0", 1, 2, 3)
			}},
		{name: "still copying", state: placedPending, setUp: func(s *tenantScene) { s.pin().Replicas[0].Learner = true }},
		{name: "too few replicas", state: placedPending,
			setUp: func(s *tenantScene) {
				d := s.pin()
				d.Replicas = d.Replicas[:2]
			}},
		{name: "nodes that will return", state: placedPinned, nodes: "n1 (unreachable), n2 (drained), n3",
			setUp: func(s *tenantScene) {
				s.pin()
				s.node(1).Live = false
				s.node(2).Node.State = pontoonpb.NodeState_NODE_DRAINING
			}},
		{name: "a node that is leaving", state: placedPending,
			setUp: func(s *tenantScene) {
				s.pin()
				s.node(1).Node.State = pontoonpb.NodeState_NODE_LEAVING
			}},
		{name: "a binary prefix", state: placedAnywhere, advice: "UTF-8",
			setUp: func(s *tenantScene) {
				s.tenant.Prefix = []byte("/b\xff/")
				s.addRange("/a", "/z", 1, 2, 3)
			}},
		{name: "no room for a rule", state: placedAnywhere, advice: "maximum of 256",
			setUp: func(s *tenantScene) {
				for i := range rule.Max {
					s.addRule(fmt.Sprint("/z/", i))
				}
				s.addRange("/a", "/z", 1, 2, 3)
			}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s := newTenantScene()
			tc.setUp(s)
			p := s.placement()
			if p.State != tc.state || p.nodesText() != tc.nodes {
				t.Errorf("got %s on %q, want %s on %q", p.State, p.nodesText(), tc.state, tc.nodes)
			}
			var endpoints []string
			for _, n := range p.Nodes {
				endpoints = append(endpoints, "http://"+n.Name)
			}
			if !slices.Equal(p.Endpoints, endpoints) {
				t.Errorf("got the endpoints %v, want %v", p.Endpoints, endpoints)
			}
			_, flags, _ := strings.Cut(strings.Join(p.Commands, "\n"), "pontoon rule set --tenant blue ")
			if flags != tc.flags {
				t.Errorf("got the commands %q, want a rule with %q", p.Commands, tc.flags)
			}
			if !strings.Contains(strings.Join(p.Advice, "\n"), tc.advice) {
				t.Errorf("got the advice %q, want it to mention %s", p.Advice, tc.advice)
			}
		})
	}
}

func TestTenantEndpointsPreferTLS(t *testing.T) {
	s := newTenantScene()
	s.pin()
	for _, n := range s.plan.Nodes {
		n.Node.ClientUrls = append(n.Node.ClientUrls, "https://"+n.Node.Name)
	}
	if got, want := strings.Join(s.placement().Endpoints, ","), "https://n1,https://n2,https://n3"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestSuggestedRuleSurvivesShell(t *testing.T) {
	const prefix, label = "/it's $(id); */", `team="$x"`
	s := newTenantScene()
	s.tenant = &pontoonpb.AuthTenant{Prefix: []byte(prefix)}
	s.addRule("").Leaders = []string{label}
	s.addRange("/a", "/z", 1, 2, 3)
	s.node(1).Node.Name = "-n 1"
	s.node(2).Node.Name = "n4"
	s.node(3).Node.Labels[nodeNameLabel] = "third"

	var printed strings.Builder
	narrow := &term.Terminal{Writer: &printed, Width: func() int { return 40 }}
	if err := (&tenantDetails{Placement: s.placement()}).Print(narrow, false); err != nil {
		t.Fatal(err)
	}
	got := cmdtest.Paste(t, printed.String())
	want := [][]string{
		{"node", "label", "1", "node-name=1", "--yes"},
		{"node", "label", "2", "node-name=2", "--yes"},
		{"rule", "set", "--tenant", prefix, "--require", "node-name=1,node-name=third,node-name=2", "--leaders", `"team=""$x"""`, "--fallback"},
	}
	if !slices.EqualFunc(got, want, slices.Equal) {
		t.Fatalf("got %q, want %q", got, want)
	}
	set := newRuleSetCommand()
	if err := set.ParseFlags(got[2][2:]); err != nil {
		t.Fatal(err)
	}
	if leaders, err := set.Flags().GetStringSlice("leaders"); err != nil || !slices.Equal(leaders, []string{label}) {
		t.Errorf("rule set reads the leaders %q, error %v; want %s", leaders, err, label)
	}
}

// withoutPlanner is a cluster that lists the tenant blue, but whose placement leader does not answer queries.
type withoutPlanner struct{ grpc.ClientConnInterface }

func (withoutPlanner) Invoke(_ context.Context, _ string, _, reply any, _ ...grpc.CallOption) error {
	list, ok := reply.(*pontoonpb.TenantListResponse)
	if !ok {
		return status.Error(codes.Unavailable, "no placement leader")
	}
	list.Tenants = []*pontoonpb.TenantStatus{{Label: "blue", Tenant: newTenantScene().tenant}}
	return nil
}

func TestTenantShowWithoutPlacement(t *testing.T) {
	conn := &cli.Conn{GRPC: withoutPlanner{}, AdminClient: pontoonpb.NewAdminClient(withoutPlanner{})}
	d, err := showTenant(t.Context(), conn, "blue")
	if err != nil {
		t.Fatal(err)
	}
	if d.Name != "blue" || d.Placement.State != placedUnknown || len(d.Notes) != 1 {
		t.Errorf("got tenant %s, placement %s and the warnings %q", d.Name, d.Placement.State, d.Notes)
	}
}

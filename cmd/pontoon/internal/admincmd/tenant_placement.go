package admincmd

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/placement/overview/nodestate"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
)

// The states of a tenant's placement. Only the first three have endpoints.
const (
	placedEverywhere = "everywhere" // every node has all its keys
	placedPinned     = "pinned"     // every node that its rules allow has all its keys
	placedConfined   = "confined"   // its rules are met, but allow nodes that lack some of its keys
	placedPending    = "pending"    // rules confine its keys, but are not met
	placedAnywhere   = "anywhere"   // no rule confines some of its keys
	placedUnknown    = "unknown"
)

// tenantPlacement says which nodes serve a tenant's keys from their own replicas, or how to keep the keys on a few nodes.
type tenantPlacement struct {
	State     string       `json:"state"`
	Endpoints []string     `json:"endpoints"`
	Nodes     []tenantNode `json:"nodes"`
	Advice    []string     `json:"advice,omitempty"`
	Commands  []string     `json:"commands,omitempty"` // quoted for a shell
}

// tenantNode is a node that has keys of a tenant.
type tenantNode struct {
	Name    string `json:"name"`
	Status  string `json:"status"` // as in node list
	AllKeys bool   `json:"allKeys"`
}

func newTenantPlacement(state string) *tenantPlacement {
	return &tenantPlacement{State: state, Endpoints: []string{}, Nodes: []tenantNode{}}
}

// nodesText lists the nodes, with whatever makes one a worse endpoint.
func (p *tenantPlacement) nodesText() string {
	var names []string
	for _, n := range p.Nodes {
		var remarks []string
		if n.Status != "up" {
			remarks = append(remarks, n.Status)
		}
		if !n.AllKeys {
			remarks = append(remarks, "only some keys")
		}
		name := n.Name
		if len(remarks) > 0 {
			name += " (" + strings.Join(remarks, ", ") + ")"
		}
		names = append(names, name)
	}
	return strings.Join(names, ", ")
}

// getTenantPlacement needs no more permissions than tenant list does.
func getTenantPlacement(ctx context.Context, a *cli.Conn, tenant *pontoonpb.AuthTenant) (*tenantPlacement, error) {
	plan, err := a.QueryPlan(ctx, &pontoonpb.PlanQuery{Rules: &pontoonpb.RuleQuery{}})
	if err != nil {
		return nil, err
	}
	list, err := a.RangeList(ctx, &pontoonpb.RangeListRequest{Key: tenant.Prefix, RangeEnd: tenancy.End(tenant.Prefix)})
	if err != nil {
		return nil, err
	}
	return newTenantLayout(tenant, plan, list.Ranges).placement(), nil
}

// tenantLayout has a tenant's ranges, and the cluster's rules and nodes.
type tenantLayout struct {
	tenant *pontoonpb.AuthTenant
	span   ids.Span
	ranges []*ids.Descriptor // the largest first
	rules  *rule.Set
	status map[string]*pontoonpb.RuleStatus // by the rule's prefix
	// members are the nodes that serve clients and are not being decommissioned, by name. A drained or unreachable node
	// counts, because a client's configuration outlasts a restart, and clients skip the endpoints that are down.
	members []*pontoonpb.NodeStanding
}

func newTenantLayout(tenant *pontoonpb.AuthTenant, plan *pontoonpb.PlanReply, ranges []*pontoonpb.RangeInfo) *tenantLayout {
	l := &tenantLayout{
		tenant: tenant,
		span:   ids.UserSpan(tenant.Prefix, tenancy.End(tenant.Prefix)),
		status: map[string]*pontoonpb.RuleStatus{},
	}
	largestFirst := func(a, b *pontoonpb.RangeInfo) int { return cmp.Compare(b.SizeBytes, a.SizeBytes) }
	for _, info := range slices.SortedStableFunc(slices.Values(ranges), largestFirst) {
		l.ranges = append(l.ranges, wire.DescriptorFromProto(info.Range))
	}

	var rules []*rule.Rule
	for _, s := range plan.GetRules().GetRules() {
		rules = append(rules, ruleOf(s))
		l.status[s.Prefix] = s
	}
	l.rules = rule.NewSet(rules...)

	for _, n := range plan.Nodes {
		stays := n.Node.State == pontoonpb.NodeState_NODE_UP || n.Node.State == pontoonpb.NodeState_NODE_DRAINING
		if stays && !ids.IsLearner(n.Node.Labels) {
			l.members = append(l.members, n)
		}
	}
	slices.SortStableFunc(l.members, func(a, b *pontoonpb.NodeStanding) int { return cmp.Compare(a.Node.Name, b.Node.Name) })
	return l
}

func (l *tenantLayout) placement() *tenantPlacement {
	if l.isPinnedBy(nil) {
		return l.withEndpoints(placedEverywhere)
	}
	_, rules := l.rules.Within(l.span)
	if slices.ContainsFunc(rules, l.allowsEveryNode) {
		p := newTenantPlacement(placedAnywhere)
		p.Advice = []string{"Its keys can move to any node, and the other nodes forward its requests."}
		l.suggestRule(p)
		return p
	}
	if unmet := l.unmetRule(); unmet != nil {
		p := newTenantPlacement(placedPending)
		p.Advice = []string{fmt.Sprintf("Its endpoints are shown once its ranges meet the rule for %v: see pontoon rule list.", unmet)}
		if obstacle := l.status[unmet.Prefix].Unmet; obstacle != "" {
			p.Advice = append(p.Advice, "That rule cannot be met: "+obstacle)
		}
		return p
	}
	canMove := func(r *rule.Rule) bool { return !l.isPinnedBy(r) }
	if !slices.ContainsFunc(rules, canMove) {
		return l.withEndpoints(placedPinned)
	}
	p := l.withEndpoints(placedConfined)
	p.Advice = []string{"Its rules allow nodes that lack some of its keys, so its endpoints can change, or forward requests."}
	l.suggestRule(p)
	return p
}

// allowsEveryNode also catches a rule whose labels exclude none of the present nodes. r may be nil.
func (l *tenantLayout) allowsEveryNode(r *rule.Rule) bool {
	return !slices.ContainsFunc(l.members, func(n *pontoonpb.NodeStanding) bool { return !r.Allows(n.Node.Labels) })
}

// isPinnedBy reports whether each node that a rule allows has all the tenant's keys. A nil rule allows every node.
func (l *tenantLayout) isPinnedBy(r *rule.Rule) bool {
	return !slices.ContainsFunc(l.members, func(n *pontoonpb.NodeStanding) bool {
		return r.Allows(n.Node.Labels) && l.rangesOn(n) < len(l.ranges)
	})
}

// unmetRule returns a rule that one of the tenant's ranges does not meet, or nil. All its keys must have a rule. The
// rule's own state would not do, because that includes other tenants' ranges, and the preference for leaders.
func (l *tenantLayout) unmetRule() *rule.Rule {
	for _, d := range l.ranges {
		_, rules := l.rules.Within(d.Span.Intersect(l.span))
		r := rules[0]
		splits, _ := l.rules.Within(d.Span)
		voters := l.votersOf(d, r)
		allInPlace := len(voters) == len(d.Replicas) && len(voters) == int(l.status[r.Prefix].Voters)
		if len(splits) > 0 || !allInPlace {
			return r
		}
	}
	return nil
}

// votersOf returns the members that are voters of a range, and that a rule allows. r may be nil.
func (l *tenantLayout) votersOf(d *ids.Descriptor, r *rule.Rule) (voters []*pontoonpb.NodeStanding) {
	for _, n := range l.members {
		if isLastingVoter(d, n) && r.Allows(n.Node.Labels) {
			voters = append(voters, n)
		}
	}
	return voters
}

func isLastingVoter(d *ids.Descriptor, n *pontoonpb.NodeStanding) bool {
	replica, ok := d.On(ids.NodeID(n.Node.Id))
	return ok && !replica.Learner && !replica.Leaving
}

// rangesOn counts the tenant's ranges that have a voter on a node.
func (l *tenantLayout) rangesOn(n *pontoonpb.NodeStanding) (count int) {
	for _, d := range l.ranges {
		if isLastingVoter(d, n) {
			count++
		}
	}
	return count
}

// withEndpoints returns a placement that lists the nodes with the tenant's keys.
func (l *tenantLayout) withEndpoints(state string) *tenantPlacement {
	p := newTenantPlacement(state)
	for _, n := range l.members {
		ranges := l.rangesOn(n)
		if ranges == 0 {
			continue
		}
		status := nodestate.Of(n.Node.State, n.Live, n.Leaders)
		p.Nodes = append(p.Nodes, tenantNode{Name: l.nodeName(n), Status: status, AllKeys: ranges == len(l.ranges)})
		p.Endpoints = append(p.Endpoints, n.Node.ClientUrls...)
	}
	if secure := secureURLs(p.Endpoints); len(secure) > 0 {
		p.Endpoints = secure // a client uses TLS for all its endpoints or for none
	}
	return p
}

// nodeName returns a node's name if that is unique, and valid as an argument and in a label. Otherwise it returns its ID.
func (l *tenantLayout) nodeName(n *pontoonpb.NodeStanding) string {
	isNamesake := func(other *pontoonpb.NodeStanding) bool { return other != n && other.Node.Name == n.Node.Name }
	if !tenancy.ValidName(n.Node.Name) || slices.ContainsFunc(l.members, isNamesake) {
		return fmt.Sprintf("%x", n.Node.Id)
	}
	return n.Node.Name
}

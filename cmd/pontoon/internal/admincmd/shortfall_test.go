package admincmd

import (
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

func (f *fakeCluster) shortfallLocked(q *pontoonpb.PlanQuery, p *pontoonpb.PlanReply) {
	if f.shortfall == "" {
		return
	}
	p.Shortfall, p.Rules = f.shortfall, &pontoonpb.RuleReport{}
	if len(q.GetRules().GetSuppose()) > 0 {
		p.Rules.Shortfall = f.shortfall
	}
}

func TestDataMustFit(t *testing.T) {
	longtest.Skip(t)
	f := newFakeCluster()
	f.shortfall = "not enough disk space"
	addr := f.serve(t)
	for _, line := range []string{
		"node decommission n2 --yes", "balance settings replicas=4 --yes", "rule set /a/ --replicas=4 --yes",
		"rule set /a/ --replicas=4 --dry-run", "cluster settings replication= --yes",
	} {
		if got := runLine(t, line, addr); !strings.Contains(got, "not enough disk space. Nothing was changed") {
			t.Errorf("%s:\n%s", line, got)
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.settings) > 0 || f.nodes[1].Node.State != pontoonpb.NodeState_NODE_UP {
		t.Errorf("the settings are %q, and n2 is %v", f.settings, f.nodes[1].Node.State)
	}
}

func TestForceOverridesShortfall(t *testing.T) {
	f := newFakeCluster()
	f.shortfall = "not enough disk space"
	addr := f.serve(t)
	for _, line := range []string{
		"balance settings replicas=4", "rule set /a/ --replicas=4", "cluster settings replication=", "cluster settings rule/={}",
	} {
		got := runLine(t, line+" --yes --force", addr)
		if !strings.Contains(got, "Warning: not enough disk space") || !strings.Contains(got, "Done.") {
			t.Errorf("%s:\n%s", line, got)
		}
	}
}

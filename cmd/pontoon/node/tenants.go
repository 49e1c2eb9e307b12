package node

import (
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// tenantProblems warns of tenants whose history is never removed. Only the sequencer's node compacts, so only it reports.
func tenantProblems(n *Node) []*pontoonpb.Problem {
	if n.cfg.AutoCompaction.Enabled() || !n.users.Copy().HasNamespaces() || n.client.SequencerNode() != n.id.Node {
		return nil
	}
	return []*pontoonpb.Problem{problem.TenantsUncompacted.New(tenancy.NoAutoCompaction)}
}

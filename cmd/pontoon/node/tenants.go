package node

import (
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
)

const kindUncompacted = "tenants-uncompacted"

// tenantProblems warns of tenants whose history is never removed. Only the sequencer's node compacts, so only it reports.
func tenantProblems(n *Node) []problem.Problem {
	if n.cfg.AutoCompaction.Enabled() || !n.users.Copy().HasNamespaces() || n.client.SequencerNode() != n.id.Node {
		return nil
	}
	return []problem.Problem{{Kind: kindUncompacted, Text: tenancy.NoAutoCompaction, Remedy: tenancy.NoAutoCompactionRemedy, Warning: true}}
}

package node

import (
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// tenantProblems warns of tenants whose history is never removed. Only the sequencer's node compacts, so only it reports.
func (f *frontend) tenantProblems() []*pontoonpb.Problem {
	if !f.compactor.Off() || !f.n.users.Copy().HasNamespaces() {
		return nil
	}
	return []*pontoonpb.Problem{problem.TenantsUncompacted.New(tenancy.NoAutoCompaction)}
}

package admincmd

import (
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
)

// Package cli finds the warnings of these results by type assertion.
var (
	_ cli.Warner = (*auditTable)(nil)
	_ cli.Warner = (*checkTable)(nil)
	_ cli.Warner = (*clusterView)(nil)
	_ cli.Warner = (*limitedTenant)(nil)
	_ cli.Warner = (*memoryView)(nil) // and all others that embed cli.Partial
	_ cli.Warner = (*nodeTable)(nil)
	_ cli.Warner = (*ruleTable)(nil)
)

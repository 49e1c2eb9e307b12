package admincmd

import (
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
)

// Package cli finds the warnings of these results by type assertion.
var (
	_ cli.Warner = (*auditTable)(nil)
	_ cli.Warner = (*busyPrefixes)(nil)
	_ cli.Warner = (*checkTable)(nil)
	_ cli.Warner = (*clusterView)(nil)
	_ cli.Warner = (*hotRanges)(nil)
	_ cli.Warner = (*limitedTenant)(nil)
	_ cli.Warner = (*memoryView)(nil)
	_ cli.Warner = (*nodeTable)(nil)
	_ cli.Warner = (*rangeDetail)(nil)
	_ cli.Warner = (*rangeTable)(nil)
	_ cli.Warner = (*ruleTable)(nil)
	_ cli.Warner = (*slowView)(nil)
	_ cli.Warner = (*transactionsView)(nil)
	_ cli.Warner = (*watchersView)(nil)
)

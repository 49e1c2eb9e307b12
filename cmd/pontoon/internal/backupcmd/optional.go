package backupcmd

import (
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
)

// Package cli finds the warnings of these results by type assertion.
var (
	_ cli.Warner = (*backupTable)(nil)
	_ cli.Warner = (*scheduleTable)(nil)
	_ cli.Warner = (*snapshotStatus)(nil)
)

// Package keyscmd has pontoon keys, whose commands list, measure, copy, delete and restore the keys of a prefix. They
// store nothing in the cluster. Package bulk reads and writes the keys, and package keyfile has the file format.
package keyscmd

import (
	"os"
	"runtime/debug"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/spf13/cobra"
)

// Command returns pontoon keys.
func Command() *cobra.Command {
	return cli.NewNoun(&cobra.Command{
		Use:   "keys",
		Short: "List, measure, copy, delete and restore the keys of a prefix",
		Long: `Work with any number of keys, in little memory and beside running applications. The commands use the etcd API
with your permissions, so they also work for a tenant. For single keys, use etcdctl.`,
		Example: `  pontoon keys du                          # find the largest prefixes
  pontoon keys dump /app/ --out app.jsonl  # save one to a file
  pontoon keys load /app/ app.jsonl        # create its keys from the file
  pontoon keys rm /app/                    # delete it
  pontoon keys undo /app/ --to 95322       # get it back`,
		PersistentPreRun: func(*cobra.Command, []string) { useDefaultGC() },
	}, newListCommand(), newUsageCommand(), newDumpCommand(), newLoadCommand(), newRemoveCommand(), newUndoCommand())
}

// useDefaultGC reverts the setting of main, which suits a server. With it, the heap would grow to five times the buffers.
func useDefaultGC() {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(100)
	}
}

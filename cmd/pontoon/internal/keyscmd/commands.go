// Package keyscmd has pontoon keys, whose commands list, measure, copy, delete and restore the keys of a prefix. They
// store nothing in the cluster. Package bulk reads and writes the keys, and package keyfile has the file format.
package keyscmd

import (
	"os"
	"runtime/debug"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/spf13/cobra"
	"google.golang.org/grpc"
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
  pontoon keys undo /app/ --at 5m          # get it back`,
	}, newListCommand(), newUsageCommand(), newDumpCommand(), newLoadCommand(), newRemoveCommand(), newUndoCommand())
}

// Soft limits of the Go heap. The code of the program adds up to 50 MiB to the resident memory.
const (
	readerHeapBytes = 36 << 20
	writerHeapBytes = 160 << 20
)

// smallWindow limits how far the server may send ahead of a reader. By itself, gRPC would buffer up to 16 MiB.
func smallWindow() []grpc.DialOption {
	const windowBytes = 4 << 20
	return []grpc.DialOption{grpc.WithStaticStreamWindowSize(windowBytes), grpc.WithStaticConnWindowSize(windowBytes)}
}

// LimitHeap prepares the process for running cmd, if that is one of these commands. They produce garbage quickly, and
// with the settings for a server, the heap would grow to several times their buffers. $GOMEMLIMIT overrides the limit.
func LimitHeap(cmd *cobra.Command) {
	if !cmd.HasParent() || cmd.Parent().Name() != "keys" || os.Getenv("GOMEMLIMIT") != "" {
		return
	}
	if writes := cmd.Flags().Lookup("dry-run") != nil; writes {
		debug.SetMemoryLimit(writerHeapBytes)
	} else {
		debug.SetMemoryLimit(readerHeapBytes)
	}
}

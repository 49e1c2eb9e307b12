package main

import (
	"io"
	"os"
	"runtime/debug"
	"slices"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/admincmd"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/adoptcmd"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/backupcmd"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/keyscmd"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/servercmd"
	"github.com/spf13/cobra"
)

func main() {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(servercmd.GCPercent)
	}
	args := servercmd.CommandLine(os.Args, os.Environ())
	if cmd, _, err := newRootCommand().Find(cli.EtcdctlArgs(args)); err == nil {
		keyscmd.LimitHeap(cmd) // not in run, because tests share their process with nodes
	}
	os.Exit(run(args, os.Stdin, os.Stdout, os.Stderr))
}

// run does the work of main and returns the exit code.
func run(args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	return cli.Run(newRootCommand(), servercmd.EtcdArgs(cli.EtcdctlArgs(args)), stdin, stdout, stderr)
}

func newRootCommand() *cobra.Command {
	backups := append(backupcmd.Commands(servercmd.NewRestoreCommand(), keyscmd.Restore), adoptcmd.Command())
	admin := append(admincmd.Commands(), keyscmd.Command(), cli.ContextCommand())
	return cli.NewRoot(slices.Concat(servercmd.Commands(), admin, backups)...)
}

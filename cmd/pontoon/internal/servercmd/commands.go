// Package servercmd has the commands that run nodes in this process (server, dev) or prepare a data directory
// (import). It accepts etcd's flags, environment variables and configuration file, so that a command line for
// etcd starts a Pontoon node.
//
//	server.go         a node, from its configuration to its exit
//	server_config.go  how flags, environment and file are combined; server_flags.go has the flags
//	import.go         data from etcd or from a backup, before a node's first start
//	dev.go            a local cluster
package servercmd

import (
	"fmt"
	"runtime"

	"github.com/spf13/cobra"
)

// Commands returns the top-level commands of this package.
func Commands() []*cobra.Command {
	commands := []*cobra.Command{
		newDevCommand(), newServerCommand(), newImportCommand(),
	}
	// A node's durability rests on directory syncs and renames of open files, which Windows does not have.
	if runtime.GOOS == "windows" {
		for _, c := range commands {
			c.RunE = func(c *cobra.Command, _ []string) error {
				return fmt.Errorf("%s is not supported on Windows: run nodes on Linux, in WSL or in a container; cluster "+
					"management commands are supported", c.CommandPath())
			}
		}
	}
	return commands
}

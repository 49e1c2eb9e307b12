package servercmd

import (
	"path/filepath"
	"strings"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
)

// CommandLine returns the arguments of the process. Units and images for etcd give no command. If the program
// is called etcd, or all settings are in the environment, the command is `server`.
func CommandLine(argv, environ []string) []string {
	args := argv[1:]
	isEtcd := strings.TrimSuffix(filepath.Base(argv[0]), ".exe") == "etcd"
	switch {
	case len(args) == 1 && isEtcd && strings.TrimLeft(args[0], "-") == "version" && args[0] != "version":
		return []string{"version", "--output=etcd"}
	case len(args) == 0 && (isEtcd || hasSettings(cli.ReadEnviron(environ))):
	case len(args) > 0 && isEtcd && strings.HasPrefix(args[0], "-"):
	default:
		return args
	}
	return append([]string{"server"}, args...)
}

// EtcdArgs accepts command lines that were written for etcd. If there are flags without a command, the
// command is `server`. Long flags may begin with one dash, as in Go's flag package.
func EtcdArgs(args []string) []string {
	if len(args) == 0 || !strings.HasPrefix(args[0], "-") && args[0] != "server" {
		return args
	}
	known := newServerOptions().flags
	out := make([]string, 0, len(args)+1)
	for _, a := range args {
		name, _, _ := strings.Cut(strings.TrimPrefix(a, "-"), "=")
		if !strings.HasPrefix(a, "--") && strings.HasPrefix(a, "-") && len(name) > 1 && known.Lookup(name) != nil {
			a = "-" + a
		}
		out = append(out, a)
	}
	name, _, _ := strings.Cut(strings.TrimPrefix(out[0], "--"), "=")
	if out[0] != "server" && known.Lookup(name) != nil && name != "help" {
		out = append([]string{"server"}, out...)
	}
	return out
}

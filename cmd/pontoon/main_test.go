package main

import (
	"context"
	"io"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cmdtest"
	"github.com/spf13/cobra"
)

func TestCommandLines(t *testing.T) {
	for _, tc := range []struct {
		args string
		code int
		out  string // in stdout or stderr
	}{
		{"--help", 0, "pontoon dev"},
		{"version", 0, "pontoon Version: " + cli.Version},
		{"version -o json", 0, `"etcdAPI"`},
		{"version -o etcd", 0, "etcd Version: 3."},
		{"--version", 0, "pontoon Version: "}, // a command line for etcd
		{"-version", 0, "pontoon Version: "},
		{"server --help", 0, "Accepted for etcd compatibility"},
		{"server --data-dri=x", 2, "unknown flag --data-dri; did you mean --data-dir?"},
		{"--nmae=x --data-dir=y", 2, "unknown flag --nmae"},
		{"server --max-txn-ops=8k", 2, `"8k" for "--max-txn-ops" flag: must be a non-negative integer`},
		{"server --quota-backend-bytes=8x", 2, `invalid size "8x"`},
		{"server --quota-backend-bytes=99999999999999999999", 2, "99999999999999999999 is out of range"},
		{"server --client-cert-auth=maybe", 2, `"maybe" for "--client-cert-auth" flag: must be true or false`},
		{"server stray", 2, `unexpected argument "stray"`},
		{"server --heartbeat-interval=0", 2, "--heartbeat-interval: must be positive"},
		{"server -heartbeat-interval=soon", 2, "expected a number of milliseconds"},
		{"server --listen-peer-urls=http://%zz", 2, "pontoon: --listen-peer-urls: "},
		{"dev --nodes 2", 2, "expected 1, 3 or 5"},
		{"dev --splits 0", 2, "expected 1 to 100000"},
		{"dev --nodes 99999999999999999999", 2, "the number is out of range"},
		{"dev --nodes 3x", 2, "expected a whole number"},
		{"dev --log-level loud", 2, "--log-level"},
		{"completion bash", 0, "bash completion"},
		{"nonsense", 2, "unknown command"},
		{"range list json", 2, "-o json"},
	} {
		var out, errs strings.Builder
		code := run(strings.Fields(tc.args), strings.NewReader(""), &out, &errs)
		if all := out.String() + errs.String(); code != tc.code || !strings.Contains(all, tc.out) {
			t.Errorf("pontoon %s: code %d, want %d with %q; got:\n%.300s", tc.args, code, tc.code, tc.out, all)
		}
		if code != 0 && strings.Count(errs.String(), "\n") != 1 {
			t.Errorf("pontoon %s: more than a line of error:\n%s", tc.args, errs.String())
		}
	}
}

// TestHelpFits: so does the help of every command.
func TestHelpFits(t *testing.T) {
	var visit func(c *cobra.Command)
	visit = func(c *cobra.Command) {
		var out strings.Builder
		args := append(strings.Fields(c.CommandPath())[1:], "--help")
		run(args, strings.NewReader(""), cmdtest.Narrow(&out), io.Discard)
		for _, long := range cmdtest.TooLong(out.String()) {
			if len(strings.Fields(long)) > 1 { // a single word cannot be broken
				t.Errorf("%s --help: %s", c.CommandPath(), long)
			}
		}
		for _, sub := range c.Commands() {
			visit(sub)
		}
		// A broken line of an example is another command.
		for _, long := range cmdtest.TooLong(c.Example) {
			t.Errorf("example of %s: %s", c.CommandPath(), long)
		}
	}
	visit(newRootCommand())
}

// startDev runs `pontoon dev` on free ports.
func startDev(t *testing.T, flags ...string) *cmdtest.Dev {
	t.Helper()
	return cmdtest.StartDev(t, func(ctx context.Context, out io.Writer) error {
		root := newRootCommand()
		root.SetArgs(append([]string{"dev", "--client-port=0", "--log-level=error"}, flags...))
		root.SetOut(out)
		return root.ExecuteContext(ctx)
	})
}

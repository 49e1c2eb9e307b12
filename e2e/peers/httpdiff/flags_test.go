package httpdiff

import (
	"flag"
	"fmt"
	"strings"
	"testing"

	"go.etcd.io/etcd/server/v3/embed"

	"github.com/pontoon-kv/pontoon/internal/testing/golden"
)

// TestFlags: cmd/pontoon has a list of etcd's flags with their defaults, and tests that its server takes
// them. This is the list of the etcd that is tested here.
func TestFlags(t *testing.T) {
	fs := flag.NewFlagSet("etcd", flag.ContinueOnError)
	embed.NewConfig().AddFlags(fs)
	var list strings.Builder
	fs.VisitAll(func(f *flag.Flag) { fmt.Fprintf(&list, "%s=%s\n", f.Name, f.DefValue) })
	golden.Check(t, "../../../../cmd/pontoon/internal/servercmd/testdata/etcd-flags.txt", list.String())
}

package httpdiff

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"regexp"
	"strings"
	"testing"

	"go.etcd.io/etcd/etcdctl/v3/ctlv3"

	"github.com/pontoon-kv/pontoon/internal/testing/golden"
)

// optionLine is a flag in the output of `etcdctl options`: its name, its type, and its default.
var optionLine = regexp.MustCompile(`(?m)^ +(?:-\w, )?--([a-z-]+)(?: (\w+)|\[=true\|false])? {2,}.*?(?:\(default [["]?([^])"]*)[]"]?\))?$`)

// TestEtcdctlFlags: cmd/pontoon has a list of etcdctl's global flags with their defaults, and tests that its
// commands take them. This is the list of the etcdctl whose release is tested here.
func TestEtcdctlFlags(t *testing.T) {
	args, stdout := os.Args, os.Stdout
	defer func() { os.Args, os.Stdout = args, stdout }()
	r, w, err := os.Pipe() // larger than the output
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	os.Args, os.Stdout = []string{"etcdctl", "options"}, w
	if err := cmp.Or(ctlv3.Start(), w.Close()); err != nil {
		t.Fatal(err)
	}
	text, err := io.ReadAll(r)
	if err != nil {
		t.Fatal(err)
	}
	var list strings.Builder
	for _, m := range optionLine.FindAllStringSubmatch(string(text), -1) {
		zero := map[string]string{"": "false", "int": "0"}[m[2]]
		fmt.Fprintln(&list, strings.TrimSpace(m[1]+" "+cmp.Or(m[3], zero)))
	}
	golden.Check(t, "../../../../cmd/pontoon/internal/admincmd/testdata/etcdctl-flags.txt", list.String())
}

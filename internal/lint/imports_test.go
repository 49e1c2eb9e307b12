package lint

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

// packages is the import table: what each package may import of ours besides itself and internal/. A row
// holds for the packages below it too, unless they have their own. Packages that do not list each other meet
// only in cmd/pontoon/node. TestFolders keeps the doc.go files and architecture.md in step with it.
var packages = map[string][]string{
	"cmd/pontoon": {
		"api", "cluster", "router", "audit", "auth", "backup", "txn", "watch", "lease", "rangegroup", "placement", "multiraft",
		"cmd/pontoon/node/internal", "storage", "proto",
	},
	"client": {"proto/callspb"}, // programs of others import it
	"e2e":    {anyFolder},
	"deploy": {anyFolder},
	"api": {
		"api", "cluster/adopt", "router", "placement/rule", "placement/setting", "audit", "auth", "backup", "rangegroup",
		"txn", "watch", "lease", "proto",
	},
	"cluster":          {"backup", "lease", "placement", "rangegroup", "multiraft", "storage", "proto"},
	"api/carry":        {"api/grpcserver", "api/intake", "proto"},
	"api/grpcserver":   {"api/intake"},
	"api/guard":        {"router", "api/sniff", "placement/setting", "auth", "lease", "rangegroup/eval", "proto"},
	"router/rangefeed": {"router", "auth", "rangegroup", "watch", "proto"},
	"router":           {"auth", "rangegroup", "proto"},

	"txn":             {"auth", "rangegroup", "storage", "proto"},
	"placement/agent": {"placement", "rangegroup", "multiraft", "storage", "proto"},
	"rangegroup": {
		"rangegroup/pipeline", "rangegroup/request", "rangegroup/logentry", "rangegroup/eval",
		"rangegroup/keycount", "rangegroup/internal/leasestate", "rangegroup/internal/registry",
		"multiraft", "storage", "proto",
	},
	"rangegroup/pipeline": {
		"rangegroup/request", "rangegroup/logentry", "rangegroup/eval",
		"rangegroup/internal/participant", "rangegroup/internal/overlay", "rangegroup/internal/leasestate",
		"rangegroup/internal/prefetch", "storage", "proto",
	},
	"rangegroup/request":  {"rangegroup/eval", "proto"},
	"rangegroup/logentry": {"storage", "proto"},
	"rangegroup/eval":     {"storage", "proto"},
	"rangegroup/keycount": {"storage", "proto"},

	"rangegroup/internal/participant": {
		"rangegroup/internal/overlay", "rangegroup/internal/leasestate", "rangegroup/internal/locktable", "rangegroup/eval",
		"rangegroup/internal/prefetch", "rangegroup/logentry", "multiraft/transport", "storage", "proto",
	},
	"rangegroup/internal/prefetch":   {"rangegroup/internal/overlay", "rangegroup/eval", "storage", "proto"},
	"rangegroup/internal/overlay":    {"rangegroup/internal/leasestate", "rangegroup/eval", "multiraft/transport", "storage", "proto"},
	"rangegroup/internal/leasestate": {"rangegroup/eval", "storage", "proto"},
	"rangegroup/internal/locktable":  {"proto"},

	"rangegroup/internal/registry": {"proto"},

	"backup":    {"auth", "storage", "proto"},
	"placement": {"placement/internal/session", "auth", "multiraft", "storage", "proto"},
	"audit":     {"proto"},
	"auth":      {"proto"},
	"multiraft": {"multiraft/transport/framenet", "storage", "proto"},
	"watch":     {"storage", "proto"},
	"lease":     {"auth", "proto"},
	"storage":   {"proto"},
	"internal":  {"proto"},
	"proto":     {},

	"internal/peer/identity":     {"multiraft/transport", "storage", "proto"}, // only its tests
	"placement/internal/session": {"placement/catalog", "placement/sequencer", "multiraft/transport", "proto"},

	"multiraft/transport/framenet":      {},
	"api/intake":                        {"proto/protoscan"},
	"api/sniff":                         {},
	"cmd/pontoon/node/internal/tracing": {"proto"},
}

// anyFolder lets a row import every package.
const anyFolder = "any folder"

// outside says which packages may touch a module of others; packages below it that all may use are listed as
// well.
var outside = []struct {
	path     string
	packages []string
	free     []string // packages of plain values and interfaces
}{
	{"github.com/cockroachdb/pebble", []string{"storage"}, []string{"github.com/cockroachdb/pebble/v2/vfs"}},
	{"go.etcd.io/raft/v3", []string{"multiraft"}, []string{"go.etcd.io/raft/v3/raftpb"}},
	{"go.etcd.io/bbolt", []string{"backup"}, nil},
	{"github.com/minio/minio-go", []string{"backup"}, nil},
	{"filippo.io/age", []string{"backup"}, nil},
	{"golang.org/x/crypto/bcrypt", []string{"auth"}, nil},
	{"github.com/golang-jwt/jwt", []string{"auth"}, nil},
	{"github.com/johannesboyne/gofakes3", nil, nil}, // tests
	{"github.com/spf13/cobra", []string{"cmd/pontoon"}, nil},
	{"github.com/spf13/pflag", []string{"cmd/pontoon"}, nil},
	{"github.com/hashicorp/memberlist", []string{"placement"}, nil},
	{"go.opentelemetry.io", []string{"cmd/pontoon/node/internal/tracing"}, nil},
	{"github.com/DeRuina/timberjack", []string{"cmd/pontoon"}, nil},
	{"go.etcd.io/etcd/server", nil, nil}, // peers are compared with, not built on
	{"math/rand", nil, []string{"math/rand/v2"}},
}

// importExceptions may only shrink: "file imports path". Each says why it is there.
var importExceptions = []string{
	// The errors by which raft asks its storage for a snapshot are part of what storage answers.
	"storage/raftlog.go imports go.etcd.io/raft/v3",
}

// row returns the row of the import table that holds for a path, "" if there is none.
func row(path string) string {
	best := ""
	for r := range packages {
		if (path == r || strings.HasPrefix(path, r+"/")) && len(r) > len(best) {
			best = r
		}
	}
	return best
}

func TestImports(t *testing.T) {
	t.Chdir(moduleRoot)
	used := map[string]bool{}
	for _, s := range sources(t) {
		for _, spec := range s.ast.Imports {
			path := strings.Trim(spec.Path.Value, `"`)
			why := forbiddenImport(s, path)
			if why == "" {
				continue
			}
			exception := s.path + " imports " + path
			if slices.Contains(importExceptions, exception) {
				used[exception] = true
				continue
			}
			t.Errorf("%s: %s", exception, why)
		}
	}
	for _, e := range importExceptions {
		if !used[e] {
			t.Errorf("the exception %q is not needed any more: remove it", e)
		}
	}
}

func TestInternalImportsNothingAbove(t *testing.T) {
	t.Chdir(moduleRoot)
	for _, c := range []struct {
		file, imports string
		allowed       bool
	}{
		{"internal/tenancy/quota/a.go", "storage", false},
		{"internal/tenancy/quota/a_test.go", "storage", false},
		{"internal/peer/identity/a.go", "storage", false},
		{"internal/peer/identity/a_test.go", "storage", true},
		{"internal/peer/identity/a.go", "internal/tasks", true},
		{"internal/peer/identity/a.go", "proto/ids", true},
	} {
		s := &source{path: c.file, test: strings.HasSuffix(c.file, "_test.go")}
		if why := forbiddenImport(s, module+c.imports); (why == "") != c.allowed {
			t.Errorf("%s imports %s: got %q, expected allowed to be %t", c.file, c.imports, why, c.allowed)
		}
	}
}

// forbiddenImport returns why a file may not import a path, or "".
func forbiddenImport(s *source, path string) string {
	from := row(s.path)
	if ours, ok := strings.CutPrefix(path, module); ok {
		to := row(ours)
		switch {
		case from == "":
			return "its package has no row in the import table"
		case !s.test && strings.HasPrefix(from, "internal") && !strings.HasPrefix(to, "internal") && to != "proto":
			return "internal may import only proto, whatever the table says: declare an interface, or move the package"
		case to == from, strings.HasPrefix(to, "internal"):
			return ""
		}
		for _, allowed := range packages[from] {
			if allowed == anyFolder || ours == allowed || strings.HasPrefix(ours, allowed+"/") {
				return ""
			}
		}
		return fmt.Sprintf("%s may import %s", from, strings.Join(append(packages[from], "internal"), ", "))
	}
	for _, o := range outside {
		if path != o.path && !strings.HasPrefix(path, o.path+"/") || slices.Contains(o.free, path) {
			continue
		}
		// Tests and the end-to-end tools may look from outside.
		if !slices.Contains(o.packages, from) && !s.test {
			return fmt.Sprintf("only %s may touch it", strings.Join(append(o.packages, "tests"), ", "))
		}
	}
	return ""
}

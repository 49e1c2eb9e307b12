package storage

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/e2e/proc"
)

var (
	pontoonBin = flag.String("pontoon", "", "a pontoon `file` (default: built from here)")
	etcdBin    = flag.String("etcd", "", "an etcd `file` to test instead")
)

const upstream = "k8s.io/apiserver/pkg/storage"

// suites are the packages below upstream, each with its test files that use a store.
var suites = []struct {
	name  string
	files []string
}{
	{"etcd3", []string{"store_test.go", "watcher_test.go", "compact_test.go", "linearized_read_test.go"}},
	{"cacher", []string{"cacher_test.go", "lister_watcher_test.go"}},
}

// splits cut between the namespaces that the tests use. The tests of the cache add the prefix /registry.
const splits = "/pods/,/pods/second/,/pods/test-ns/,/registry/pods/,/registry/pods/second/,/registry/pods/test-ns/"

// repeated are tests that once failed by chance, and how often each runs. TestLists/…/ConsistentList expects the cache to
// stay at the revision of its last progress request.
var repeated = map[string]struct {
	subtests string
	count    int
}{
	"cacher/TestLists": {"//^ConsistentList$", 50},
}

func TestUpstream(t *testing.T) {
	useStore(t)
	modfile := replaceEtcd(t)
	for _, suite := range suites {
		t.Run(suite.name, func(t *testing.T) {
			program := filepath.Join(t.TempDir(), suite.name+".test")
			run(t, "go", "test", "-c", "-vet=off", "-mod=mod", "-modfile", modfile, "-o", program, upstream+"/"+suite.name)
			for _, name := range functions(sources(t, suite.name, suite.files...), "Test") {
				t.Run(name, func(t *testing.T) {
					runTest(t, program, "^"+name+"$", 1)
					if r, ok := repeated[suite.name+"/"+name]; ok {
						runTest(t, program, "^"+name+"$"+r.subtests, r.count)
					}
				})
			}
		})
	}
}

// A new release of Kubernetes may call a shared test from a file that is not listed in suites.
func TestSuitesAreComplete(t *testing.T) {
	var selected string
	for _, suite := range suites {
		selected += sources(t, suite.name, suite.files...)
	}
	shared := functions(sources(t, "testing", "*.go"), "Run")
	if len(shared) == 0 {
		t.Fatal("found no shared tests")
	}
	for _, name := range shared {
		if !strings.HasPrefix(name, "RunBenchmark") && !strings.Contains(selected, "."+name+"(") {
			t.Errorf("no file in suites calls %s", name)
		}
	}
}

// useStore tells the stand-in for etcd what to start.
func useStore(t *testing.T) {
	if *etcdBin != "" {
		t.Setenv("STORE_PROGRAM", *etcdBin)
		return
	}
	bin := *pontoonBin
	if bin == "" {
		var err error
		bin, err = proc.Build(t.TempDir())
		check(t, err)
	}
	t.Setenv("STORE_PROGRAM", bin)
	t.Setenv("STORE_FLAGS", "--initial-splits "+splits)
}

// replaceEtcd returns a copy of go.mod in which the stand-in replaces etcd's server.
func replaceEtcd(t *testing.T) (modfile string) {
	dir := t.TempDir()
	for _, name := range []string{"go.mod", "go.sum"} {
		content, err := os.ReadFile(filepath.Join("..", name))
		check(t, err)
		check(t, os.WriteFile(filepath.Join(dir, name), content, 0o600))
	}
	modfile = filepath.Join(dir, "go.mod")
	run(t, "go", "mod", "edit", "-replace", "go.etcd.io/etcd/server/v3=./storage/testdata/etcdserver", modfile)
	return modfile
}

// sources returns the text of the files of a package below upstream that match the patterns.
func sources(t *testing.T, pkg string, patterns ...string) string {
	dir := strings.TrimSpace(run(t, "go", "list", "-f", "{{.Dir}}", upstream+"/"+pkg))
	var text strings.Builder
	for _, pattern := range patterns {
		files, err := filepath.Glob(filepath.Join(dir, pattern))
		check(t, err)
		if len(files) == 0 {
			t.Fatalf("%s has no file %s", dir, pattern)
		}
		for _, file := range files {
			content, err := os.ReadFile(file)
			check(t, err)
			text.Write(content)
		}
	}
	return text.String()
}

// functions returns the names of the functions in source code that have a prefix.
func functions(source, prefix string) (names []string) {
	declaration := regexp.MustCompile(`(?m)^func (` + prefix + `\w+)\(`)
	for _, match := range declaration.FindAllStringSubmatch(source, -1) {
		names = append(names, match[1])
	}
	return names
}

func runTest(t *testing.T, program, pattern string, count int) {
	out := run(t, program, "-test.run", pattern, fmt.Sprint("-test.count=", count), "-test.timeout=10m")
	if strings.Contains(out, "no tests to run") {
		t.Errorf("no test matches %s", pattern)
	}
}

// run returns the standard output of a command that must succeed.
func run(t *testing.T, program string, args ...string) string {
	t.Helper()
	var stderr strings.Builder
	cmd := exec.CommandContext(t.Context(), program, args...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s%s", cmd, err, out, &stderr)
	}
	return string(out)
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

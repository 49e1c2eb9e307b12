package suites

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestIntegration runs the listed ones of etcd's integration tests, and compares the outcomes with the list.
func TestIntegration(t *testing.T) {
	bin := *binDir
	if bin == "" {
		bin = t.TempDir()
	}
	build(t, "../..", filepath.Join(bin, "etcd"), "build", "./cmd/pontoon")
	module := strings.TrimSpace(output(t, ".", "go", "list", "-m", "-f", "{{.Dir}}", "go.etcd.io/etcd/tests/v3"))
	list, err := readList("testdata/integration.txt")
	if err != nil {
		t.Fatal(err)
	}
	var names []string
	for _, e := range list {
		names = append(names, e.name)
	}
	source, err := extractTests(module, names)
	if err != nil {
		t.Fatal(err)
	}
	// The overlay adds the extracted file to the package for this build alone.
	dir := t.TempDir()
	file, overlay := filepath.Join(dir, "etcd_test.go"), filepath.Join(dir, "overlay.json")
	mapping, err := json.Marshal(map[string]any{"Replace": map[string]string{"internal/integration/etcd_test.go": file}})
	if err != nil {
		t.Fatal(err)
	}
	for path, content := range map[string][]byte{file: source, overlay: mapping} {
		if err := os.WriteFile(path, content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	s := &suiteRun{bin: bin, binary: filepath.Join(bin, "integration.test"), fixtures: filepath.Join(module, "fixtures"), list: list}
	build(t, ".", s.binary, "test", "-c", "-vet=off", "-overlay", overlay, "./internal/integration")
	for _, name := range s.names(t) {
		t.Run(name, func(t *testing.T) { s.run(t, name) })
	}
}

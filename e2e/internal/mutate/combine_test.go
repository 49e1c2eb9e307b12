package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"
)

const program = `package main

const limit = 1

type box[T any] struct{ v T }

func (b *box[T]) set(_ int, v T) { b.v = v }

func (box[T]) kind() string { return "box" }

func last[T any](all ...T) T { return all[len(all)-1] }

func doubled(int int) (n int) {
	defer func() { n *= 2 }()
	n, unused := int+limit, 0
	_ = unused
	return
}

var initial = doubled(2)

func main() {
	var b box[string]
	b.set(0, "set")
	print(b.v, " ", last("a", "b", "c"), " ", initial, " ", b.kind())
}
`

// TestCombination runs one binary with each of its patches. Those without an expected output cannot be combined.
func TestCombination(t *testing.T) {
	const unpatched = "set c 6 box"
	const importStrings = "package main\nimport \"strings\""
	cases := []struct {
		name, want string
		edits      []string
	}{
		{"method", " c 6 box", []string{"b.v = v", ""}},
		{"variadic", "set a 6 box", []string{"len(all)-1", "0"}},
		{"two functions", "set b 9 box", []string{"len(all)-1", "1", "n *= 2", "n *= 3"}},
		{"import", "SET c 6 box", []string{"package main", importStrings, `"set"`, `strings.ToUpper("set")`}},
		{"same import", "set C 6 box", []string{"package main", importStrings, `"c"`, `strings.ToUpper("c")`}},
		{"constant", "", []string{"b.v = v", "", "limit = 1", "limit = 2"}},
		{"signature", "", []string{"b *box[T]", "b box[T]"}},
		{"new declaration", "", []string{"func main", "var x int\nfunc main"}},
		{"unnamed receiver", "", []string{`"box"`, `"bag"`}},
	}
	c := combination{root: fstest.MapFS{"main.go": {Data: []byte(program)}}, files: map[string]*goFile{}}
	outputs := map[string]string{"": unpatched}
	for _, tc := range cases {
		added, err := c.add(tc.name, map[string]string{"main.go": strings.NewReplacer(tc.edits...).Replace(program)})
		if err != nil || added != (tc.want != "") {
			t.Fatalf("%s: got %v, %v", tc.name, added, err)
		}
		if outputs[tc.name] = unpatched; added {
			outputs[tc.name] = tc.want
		}
	}

	binary, text := filepath.Join(t.TempDir(), "main"), c.texts()["main.go"]
	if err := os.WriteFile(binary+".go", []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("go", "build", "-o", binary, binary+".go").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s\n%s", err, out, text)
	}
	for patch, want := range outputs {
		t.Setenv(selector, patch)
		if got, err := exec.Command(binary).CombinedOutput(); err != nil || string(got) != want {
			t.Errorf("patch %q: got %q, %v, want %q", patch, got, err, want)
		}
	}
}

package main

import (
	"os"
	"path/filepath"
	"testing"
)

func TestSelectTests(t *testing.T) {
	const tests = `func TestA() { use(helper) }; func TestB() {}`
	const onlyA = "^(TestA)$"
	for _, c := range []struct{ name, source, want string }{
		{"direct", `func TestC() { longtest.Skip(t) }; func FuzzD() { longtest.Skip(f) }`, "^(FuzzD|TestC)$"},
		{"only seeds", `func helper() { longtest.NextSeed(t) }`, ""},
		{"helpers", `func helper() { size() }; func size() { helper(); longtest.Pick[int](1, 2) }`, onlyA},
		{"variable", `var helper = sync.OnceValue(longtest.Enabled)`, onlyA},
		{"method of an embedded type", `type helper struct{ *base }; func (*base) Len() { longtest.Enabled() }`, onlyA},
		{"flag default", `var helper = flag.Bool("other", os.Getenv(longtest.Env) != "", "")`, onlyA},
		{"flag that is set", `var helper = flag.Int("p.seeds", 1, "")`, onlyA},
		{"flag that is not set", `var helper = flag.Int("other", 1, "")`, ""},
		{"environment", `var helper = os.Getenv("TEST_LONG")`, onlyA},
		{"renamed import", `import lt "x/longtest"; func helper() { lt.Skip(t) }`, onlyA},
		{"dot import", `import . "x/longtest"`, allTests},
		{"TestMain", `func TestMain() { size = longtest.Pick(1, 2) }`, allTests},
		{"init", `func init() { flag.IntVar(&size, "p.seeds", 1, "") }`, allTests},
	} {
		dir := t.TempDir()
		for name, source := range map[string]string{"a_test.go": tests, "b_test.go": c.source} {
			if err := os.WriteFile(filepath.Join(dir, name), []byte("package p; "+source), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		if got, err := selectTests(dir, []string{"-p.seeds=5"}); err != nil || got != c.want {
			t.Errorf("%s: got %q, %v; want %q", c.name, got, err, c.want)
		}
	}
}

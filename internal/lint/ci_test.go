package lint

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	ciPackage = regexp.MustCompile(`\s\./([\w/]+)(?:\s|\)|$)`)
	ciFlag    = regexp.MustCompile(`\s-([a-z]+\.[a-z.-]+)`)
	ciRun     = regexp.MustCompile(`\s-run '?(\^?Test[^\s']*)`)
	testFunc  = regexp.MustCompile(`(?m)^func (Test\w+)`)
	tierFlags = regexp.MustCompile(`(?m)^//longtest:\w+ -.*`)
)

// TestCICommands checks that the packages, tests and flags that the CI stages name exist. The extended stages run
// only nightly, and go test passes if -run matches nothing.
func TestCICommands(t *testing.T) {
	t.Chdir(moduleRoot)
	scripts, _ := filepath.Glob(".ci/*")
	checked := 0
	for _, script := range scripts {
		text, _ := os.ReadFile(script) // a directory has no commands
		for line := range strings.SplitSeq(strings.ReplaceAll(string(text), "\\\n", ""), "\n") {
			m := ciPackage.FindStringSubmatch(line)
			if m == nil || strings.HasPrefix(line, "#") {
				continue
			}
			dir := m[1]
			if strings.Contains(line, " e2e/peers ") {
				dir = "e2e/peers/" + dir
			}
			if dir == "e2e/internal/simulate" {
				dir = "e2e/sim" // which gets its flags
			}
			checked++
			for _, name := range missingIn(t, dir, line) {
				t.Errorf("%s: %s has no %s", script, dir, name)
			}
		}
	}
	if checked == 0 {
		t.Error("found no commands in .ci")
	}
}

// TestTierFlags checks that the flags in the directives of package longtest exist. A search may reach one only after hours.
func TestTierFlags(t *testing.T) {
	t.Chdir(moduleRoot)
	paths, _ := filepath.Glob("e2e/peers/*/*_test.go") // walk skips nested modules
	walk(t, func(path string) {
		if strings.HasSuffix(path, "_test.go") {
			paths = append(paths, path)
		}
	})
	checked := 0
	for _, path := range paths {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		for _, directive := range tierFlags.FindAllString(string(text), -1) {
			checked++
			for _, name := range missingIn(t, filepath.Dir(path), directive) {
				t.Errorf("%s: the package has no %s", path, name)
			}
		}
	}
	if checked == 0 {
		t.Error("found no directives with flags")
	}
}

// missingIn returns what a command needs and the package in dir lacks.
func missingIn(t *testing.T, dir, command string) (missing []string) {
	files, _ := filepath.Glob(filepath.Join(dir, "*.go"))
	if len(files) == 0 {
		return []string{"Go files"}
	}
	var code strings.Builder
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		code.Write(text)
	}
	for _, m := range ciFlag.FindAllStringSubmatch(command, -1) {
		if !strings.Contains(code.String(), `"`+m[1]+`"`) {
			missing = append(missing, "flag -"+m[1])
		}
	}
	if m := ciRun.FindStringSubmatch(command); m != nil {
		patterns := []string{m[1]}
		if !strings.Contains(m[1], "(") {
			patterns = strings.Split(m[1], "|")
		}
		tests := testFunc.FindAllStringSubmatch(code.String(), -1)
		for _, pattern := range patterns {
			if !slices.ContainsFunc(tests, func(f []string) bool { return regexp.MustCompile(pattern).MatchString(f[1]) }) {
				missing = append(missing, "test "+pattern)
			}
		}
	}
	return missing
}

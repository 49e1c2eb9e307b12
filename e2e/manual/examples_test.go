package manual

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"text/template"

	"github.com/pontoon-kv/pontoon/e2e/proc"
)

// goPages are the pages that define the Go API. Whatever they show has to keep working.
var goPages = []string{
	"docs/develop/embedding.md",
	"docs/develop/go-client-option.md",
	"docs/develop/raft-library.md",
}

// quotingPage has excerpts of e2e/metastore, whose own tests compare and run them.
const quotingPage = "docs/develop/metadata-stores.md"

// examplesDir has the templates of a program that runs all examples, and names.go.
const examplesDir = "testdata/examples"

var (
	goBlock    = regexp.MustCompile("(?ms)^ *```go\n(.*?)^ *```$")
	importLine = regexp.MustCompile(`(?m)^import ".*"$`)
	// goName matches an exported name in running text, as in `Open`, `*NotLeaderError` or `Config.OnErase`.
	goName = regexp.MustCompile("`\\*?(?:[A-Za-z]+\\.)?([A-Z][a-z][A-Za-z]*)`")
)

// TestGoExamples compiles and runs the manual's Go blocks.
func TestGoExamples(t *testing.T) {
	if *etcdctl == "" {
		t.Skip("runs together with TestPages, which needs -manual.etcdctl")
	}
	t.Parallel()
	runExamples(t, readGoPages(t))
}

func TestGoNamesAreUsed(t *testing.T) {
	checkNames(t, readGoPages(t))
}

// TestGoPagesAreListed keeps an example on another page from going untested.
func TestGoPagesAreListed(t *testing.T) {
	paths, err := filepath.Glob(filepath.Join(root, "docs", "*", "*.md"))
	must(t, err)
	top, err := filepath.Glob(filepath.Join(root, "docs", "*.md"))
	must(t, err)
	var found []string
	for _, path := range slices.Concat(paths, top, []string{filepath.Join(root, "README.md")}) {
		page, err := filepath.Rel(root, path)
		must(t, err)
		if filepath.ToSlash(page) != quotingPage && goBlock.MatchString(read(t, page)) {
			found = append(found, filepath.ToSlash(page))
		}
	}
	if !slices.Equal(found, goPages) {
		t.Errorf("the pages with Go blocks are %q, but goPages lists %q", found, goPages)
	}
}

func readGoPages(t *testing.T) string {
	return joinGoPages(func(page string) string { return read(t, page) })
}

// joinGoPages returns the text of all goPages.
func joinGoPages(read func(page string) string) string {
	var text strings.Builder
	for _, page := range goPages {
		text.WriteString(read(page))
	}
	return text.String()
}

// checkNames requires that names.go uses each name that the text mentions. Compiling that file then shows that they exist.
func checkNames(t *testing.T, text string) {
	t.Helper()
	uses := read(t, filepath.Join("e2e/manual", examplesDir, "names.go"))
	mentions := goName.FindAllStringSubmatch(text, -1)
	if len(mentions) == 0 {
		t.Fatal("the pages mention no Go names")
	}
	for _, mention := range mentions {
		if !regexp.MustCompile(`\.` + mention[1] + `\b`).MatchString(uses) {
			t.Errorf("the manual mentions %s: use it in %s/names.go", mention[0], examplesDir)
		}
	}
}

// runExamples builds a program from the Go blocks of the text and runs it. The program is a module outside the
// repository, so it can import only what a user's program can.
func runExamples(t *testing.T, text string) {
	dir := t.TempDir()
	writeProgram(t, dir, text)
	repository, err := filepath.Abs(root)
	must(t, err)
	must(t, os.WriteFile(filepath.Join(dir, "go.sum"), []byte(read(t, "go.sum")), 0o600)) // saves looking up checksums
	for _, args := range [][]string{
		{"mod", "init", "example.com/manual"},
		{"mod", "edit", "-replace", "github.com/pontoon-kv/pontoon=" + repository},
		{"mod", "tidy"},
		{"run", "."},
	} {
		cmd := exec.CommandContext(t.Context(), "go", args...)
		cmd.Dir = dir
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("go %s: %v\n%s", strings.Join(args, " "), err, out)
		}
	}
}

// writeProgram fills the templates with the Go blocks of the text. Only ports and the data directory are substituted.
func writeProgram(t *testing.T, dir, text string) {
	var unused []string
	for _, m := range goBlock.FindAllStringSubmatch(text, -1) {
		unused = append(unused, m[1])
	}
	// example takes the block that contains a phrase. The templates have their own imports.
	example := func(phrase string) (string, error) {
		i := slices.IndexFunc(unused, func(block string) bool { return strings.Contains(block, phrase) })
		if i < 0 {
			return "", fmt.Errorf("no Go block contains %q", phrase)
		}
		block := unused[i]
		unused = slices.Delete(unused, i, i+1)
		return block, nil
	}
	functions := template.FuncMap{
		"example": example,
		"imports": func(block string) string { return strings.Join(importLine.FindAllString(block, -1), "\n") },
		"body":    func(block string) string { return importLine.ReplaceAllString(block, "") },
	}
	local := strings.NewReplacer(
		"localhost:2379", freeAddress(t),
		"localhost:2380", freeAddress(t),
		"node.Default() //", "defaultOnFreePorts() //",
		"/var/lib/", "",
	)
	files, err := template.New("").Funcs(functions).ParseGlob(filepath.Join(examplesDir, "*"))
	must(t, err)
	for _, file := range files.Templates() {
		var code strings.Builder
		must(t, file.Execute(&code, nil))
		path := filepath.Join(dir, strings.TrimSuffix(file.Name(), ".tmpl"))
		must(t, os.WriteFile(path, []byte(local.Replace(code.String())), 0o600))
	}
	for _, block := range unused {
		t.Errorf("no template in %s runs this block:\n%s", examplesDir, block)
	}
}

func freeAddress(t *testing.T) string {
	port, err := proc.FreePort()
	must(t, err)
	return fmt.Sprintf("127.0.0.1:%d", port)
}

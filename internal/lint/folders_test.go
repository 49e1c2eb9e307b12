package lint

import (
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	// folderSection is the end of a top-level folder's package comment: its packages, and then its imports.
	folderSection = regexp.MustCompile(`(?s)# This folder\n(.*)It may import (.*)\.\n$`)
	// folderRow is a row of the table in architecture.md: the folder, and its imports.
	folderRow = regexp.MustCompile("(?m)^\\| `([a-z0-9]+)` \\|[^|]+\\|([^|]*)\\|$")
	// importWord is a path, or a word between the paths of a list.
	importWord = regexp.MustCompile(`any folder|no other folder|[a-z0-9/]+`)
)

// TestFolders checks that the doc.go of each top-level folder names its packages, and that it and architecture.md
// give the imports that TestImports enforces.
func TestFolders(t *testing.T) {
	t.Chdir(moduleRoot)
	children := map[string]map[string]bool{}
	comments := map[string]string{}
	for _, s := range sources(t) {
		path := strings.Split(s.path, "/")
		folder := path[0]
		if len(path) == 1 || strings.HasPrefix(folder, ".") {
			continue
		}
		if children[folder] == nil {
			children[folder] = map[string]bool{}
		}
		if len(path) > 2 {
			children[folder][path[1]] = true
		} else if path[1] == "doc.go" {
			comments[folder] = s.ast.Doc.Text()
		}
	}
	order, drawn := architectureTable(t)
	if folders := slices.Sorted(maps.Keys(children)); !slices.Equal(folders, slices.Sorted(slices.Values(order))) {
		t.Fatalf("architecture.md lists the folders %q, expected %q", order, folders)
	}
	for i, folder := range order {
		section := folderSection.FindStringSubmatch(comments[folder])
		if section == nil {
			t.Errorf(`%s/doc.go: expected a last section "This folder" that ends with "It may import …"`, folder)
			continue
		}
		checkChildren(t, folder, section[1], children[folder])
		want := importsOf(folder)
		if got := listedImports(folder, section[2]); !slices.Equal(got, want) {
			t.Errorf("%s/doc.go gives the imports %q, but the import table has %q", folder, got, want)
		}
		if got := listedImports(folder, drawn[folder]); !slices.Equal(got, want) {
			t.Errorf("architecture.md gives %s the imports %q, but the import table has %q", folder, got, want)
		}
		for _, path := range want {
			if slices.Contains(order[:i], folderOf(path)) {
				t.Errorf("%s may import %s, which is above it in architecture.md", folder, path)
			}
		}
	}
}

// checkChildren requires a line for each subdirectory with Go code.
func checkChildren(t *testing.T, folder, listing string, children map[string]bool) {
	t.Helper()
	if folder == "e2e" {
		return // its README.md has the list, with the stages that run them
	}
	for child := range children {
		if !regexp.MustCompile(`(?m)^\t` + child + `\b`).MatchString(listing) {
			t.Errorf("%s/doc.go does not list %s", folder, child)
		}
	}
}

// architectureTable returns the folders in architecture.md from top to bottom, and the text of their imports.
func architectureTable(t *testing.T) (order []string, imports map[string]string) {
	text, err := os.ReadFile("docs/internals/architecture.md")
	if err != nil {
		t.Fatal(err)
	}
	imports = map[string]string{}
	for _, m := range folderRow.FindAllStringSubmatch(string(text), -1) {
		order = append(order, m[1])
		imports[m[1]] = m[2]
	}
	return order, imports
}

func folderOf(path string) string {
	folder, _, _ := strings.Cut(path, "/")
	return folder
}

// importsOf returns what the import table lets the packages of a folder import from other folders.
func importsOf(folder string) []string {
	var paths []string
	for from, allowed := range packages {
		onlyTests := from == "internal/peer/identity"
		if folderOf(from) == folder && !onlyTests {
			paths = append(paths, allowed...)
		}
	}
	return normalizeImports(folder, paths)
}

// listedImports returns the paths in a sentence such as "auth and storage; placement/agent also rangegroup".
func listedImports(folder, text string) []string {
	words := importWord.FindAllString(strings.ReplaceAll(text, "\n", " "), -1)
	paths := slices.DeleteFunc(words, func(word string) bool {
		return slices.Contains([]string{"and", "also", "no other folder"}, word)
	})
	return normalizeImports(folder, paths)
}

// normalizeImports sorts paths, and drops those that go without saying: internal, proto, the folder's own, and those
// whose whole folder is listed.
func normalizeImports(folder string, paths []string) (out []string) {
	for _, path := range paths {
		parent := folderOf(path)
		shared := path == "internal" || path == "proto"
		covered := parent != path && slices.Contains(paths, parent)
		if parent != folder && !shared && !covered {
			out = append(out, path)
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

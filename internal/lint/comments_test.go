package lint

import (
	"go/ast"
	"go/parser"
	"go/token"
	"regexp"
	"slices"
	"testing"
)

// TestDocComments catches comments that were left behind by a rename.
func TestDocComments(t *testing.T) {
	t.Chdir(moduleRoot)
	for _, s := range sources(t) {
		if s.test || ast.IsGenerated(s.ast) {
			continue
		}
		for _, name := range misnamed(s.ast) {
			t.Errorf("%s: the comment on %s must start with its name", s.path, name)
		}
	}
}

func TestMisnamed(t *testing.T) {
	t.Chdir(moduleRoot)
	f, err := parser.ParseFile(token.NewFileSet(), "p.go", `package p
// open opens.
func open() {}
// A file is a file.
type file int
// oldName was renamed.
func newName() {}
// closed is longer than the name.
func (file) close() {}
// Something else.
type other int
//go:noinline
func bare() {}
`, parser.ParseComments)
	if err != nil {
		t.Fatal(err)
	}
	if got, want := misnamed(f), []string{"newName", "close", "other"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

var firstWord = regexp.MustCompile(`^(?:An? |The )?(\w+)`)

// misnamed returns the functions and types whose doc comment starts with another word than their name.
func misnamed(f *ast.File) (names []string) {
	check := func(name string, doc *ast.CommentGroup) {
		if m := firstWord.FindStringSubmatch(doc.Text()); m != nil && m[1] != name {
			names = append(names, name)
		}
	}
	for _, d := range f.Decls {
		switch d := d.(type) {
		case *ast.FuncDecl:
			check(d.Name.Name, d.Doc)
		case *ast.GenDecl:
			if d.Tok == token.TYPE && len(d.Specs) == 1 {
				check(d.Specs[0].(*ast.TypeSpec).Name.Name, d.Doc)
			}
		}
	}
	return names
}

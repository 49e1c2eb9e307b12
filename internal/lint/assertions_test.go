package lint

import (
	"fmt"
	"go/ast"
	"go/parser"
	"maps"
	"path"
	"slices"
	"strings"
	"testing"
)

// TestTypeAssertions keeps a rename from silently turning off a mechanism that is found by a type assertion.
func TestTypeAssertions(t *testing.T) {
	t.Chdir(moduleRoot)
	product := slices.DeleteFunc(slices.Clone(sources(t)), func(s *source) bool { return s.test || row(s.path) == "e2e" })
	for _, problem := range uncheckedAssertions(product) {
		t.Error(problem)
	}
}

func TestUncheckedAssertions(t *testing.T) {
	t.Chdir(moduleRoot)
	const declared = "package a; type I interface{ M() }; type G[T any] interface{ M(T) }; type S struct{}"
	for code, want := range map[string]int{
		"var _, _ = x.(interface{ M() })":                               1,
		"func f() { switch x.(type) { case nil, interface{ M() }: } }":  1,
		"func f() { switch x.(type) { case a.I: } }":                    1,
		"func f() { type L interface{ M() }; _ = x.(L) }":               1,
		"var _, _ = x.(a.I)":                                            1,
		"var _, _ = x.(a.G[int])":                                       1,
		"var _, _ = x.(a.I); type I interface{ N() }; var _ I = T{}":    1,
		"var _, _ = x.(a.I); var _ a.I":                                 1,
		"var _, _ = x.(a.I); var _ a.I = T{}":                           0,
		"var _, _ = x.(a.G[int]); var _ a.G[int] = T{}":                 0,
		"var _, _ = x.(a.I); type J interface{ a.I }; var _ J = T{}":    0,
		"var _, _ = x.(a.S); var _, _ = x.(io.Reader); var _ = x.(any)": 0,
	} {
		var files []*source
		for name, text := range map[string]string{"a/a.go": declared, "b/b.go": `package b; import "` + module + `a"; ` + code} {
			f, err := parser.ParseFile(fileSet, name, text, 0)
			if err != nil {
				t.Fatal(err)
			}
			files = append(files, &source{path: name, ast: f})
		}
		if got := uncheckedAssertions(files); len(got) != want {
			t.Errorf("%s: got %q, expected %d problems", code, got, want)
		}
	}
}

// uncheckedAssertions reports the type assertions and type switch cases whose type is an anonymous interface, or an
// interface of these files that no declaration `var _ I = ...` checks.
func uncheckedAssertions(files []*source) (problems []string) {
	embeds := map[string][]string{} // has a key for every interface
	asserted := map[string]string{} // the position of an assertion to each type
	var checked []string
	for _, s := range files {
		assert := func(typ ast.Expr) {
			at := fileSet.Position(typ.Pos()).String()
			if _, ok := typ.(*ast.InterfaceType); ok {
				problems = append(problems, at+": assertion to an anonymous interface: name it")
			}
			asserted[s.typeName(typ)] = at
		}
		ast.Inspect(s.ast, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.TypeSpec:
				if i, ok := n.Type.(*ast.InterfaceType); ok {
					var embedded []string
					for _, m := range i.Methods.List {
						embedded = append(embedded, s.typeName(m.Type))
					}
					embeds[s.typeName(n.Name)] = embedded
				}
			case *ast.ValueSpec:
				if n.Names[0].Name == "_" && len(n.Values) > 0 {
					checked = append(checked, s.typeName(n.Type))
				}
			case *ast.TypeAssertExpr:
				if n.Type != nil {
					assert(n.Type)
				}
			case *ast.TypeSwitchStmt:
				for _, c := range n.Body.List {
					for _, typ := range c.(*ast.CaseClause).List {
						assert(typ)
					}
				}
			}
			return true
		})
	}
	for i := 0; i < len(checked); i++ {
		checked = append(checked, embeds[checked[i]]...)
	}
	for _, name := range slices.Sorted(maps.Keys(asserted)) {
		if _, ours := embeds[name]; ours && !slices.Contains(checked, name) {
			problems = append(problems, fmt.Sprintf(
				"%s: %s is only asserted at run time: add `var _ I = (*T)(nil)` for each implementation", asserted[name], name))
		}
	}
	return problems
}

// typeName returns "directory.Name" for a named type of this module, without its type arguments.
func (s *source) typeName(typ ast.Expr) string {
	switch typ := typ.(type) {
	case *ast.Ident:
		return s.dir() + "." + typ.Name
	case *ast.IndexExpr:
		return s.typeName(typ.X)
	case *ast.IndexListExpr:
		return s.typeName(typ.X)
	case *ast.SelectorExpr:
		for _, spec := range s.ast.Imports {
			dir, ours := strings.CutPrefix(strings.Trim(spec.Path.Value, `"`), module)
			name := path.Base(dir)
			if spec.Name != nil {
				name = spec.Name.Name
			}
			if pkg, ok := typ.X.(*ast.Ident); ok && ours && pkg.Name == name {
				return dir + "." + typ.Sel.Name
			}
		}
	}
	return ""
}

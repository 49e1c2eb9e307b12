package api

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/e2e/internal/checkout"
	"golang.org/x/exp/apidiff"
	"golang.org/x/tools/go/packages"
	"golang.org/x/tools/go/types/typeutil"
)

const module = "github.com/pontoon-kv/pontoon"

// TestCompatible compares every public package with the latest release: names, signatures, methods and fields. That
// release has passed the same test, so the earlier ones need no comparison.
func TestCompatible(t *testing.T) {
	root, err := checkout.Root()
	if err != nil {
		t.Fatal(err)
	}
	source, err := checkout.Export(checkout.Latest, t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	released, current := load(t, source), load(t, root)
	followMoves(released, current)
	changes := append(apidiff.ModuleChanges(released, current).Changes, lostMembers(released, current)...)
	for _, c := range changes {
		if !c.Compatible {
			t.Error(c.Message)
		}
	}
	checkClosed(t, changes)
}

// followMoves finds the released types that have moved to an internal package and left an alias behind, and
// assigns them to their former package. Programs cannot tell the difference, but apidiff would report the type and all
// its uses as changed, instead of comparing its fields and methods.
func followMoves(released, current *apidiff.Module) {
	for _, old := range released.Packages {
		i := slices.IndexFunc(current.Packages, func(p *types.Package) bool { return p.Path() == old.Path() })
		if i < 0 {
			continue
		}
		for _, name := range old.Scope().Names() {
			was, _ := old.Scope().Lookup(name).(*types.TypeName)
			is, _ := current.Packages[i].Scope().Lookup(name).(*types.TypeName)
			if was == nil || is == nil || was.IsAlias() || !was.Exported() {
				continue
			}
			if moved, ok := types.Unalias(is.Type()).(*types.Named); ok && internal(moved.Obj().Pkg()) {
				*moved.Obj() = *types.NewTypeName(is.Pos(), is.Pkg(), name, moved)
			}
		}
	}
}

// forgetDirectory makes the types of an internal package compare by the package's name. No program can import it, so
// moving it breaks none, even if exported signatures mention its types.
func forgetDirectory(p *types.Package) {
	anywhere := types.NewPackage("internal/"+p.Name(), p.Name())
	for _, name := range p.Scope().Names() {
		if obj, ok := p.Scope().Lookup(name).(*types.TypeName); ok && !obj.IsAlias() {
			*obj = *types.NewTypeName(obj.Pos(), anywhere, name, obj.Type())
		}
	}
}

func internal(p *types.Package) bool {
	return p != nil && slices.Contains(strings.Split(p.Path(), "/"), "internal")
}

// lostMembers returns the fields and methods that types have lost by becoming aliases. apidiff does not
// follow a type into another package.
func lostMembers(released, current *apidiff.Module) (lost []apidiff.Change) {
	for _, old := range released.Packages {
		i := slices.IndexFunc(current.Packages, func(p *types.Package) bool { return p.Path() == old.Path() })
		if i < 0 {
			continue // apidiff reports it
		}
		for _, name := range old.Scope().Names() {
			alias, ok := current.Packages[i].Scope().Lookup(name).(*types.TypeName)
			if !ok || !alias.IsAlias() || !alias.Exported() {
				continue
			}
			now := members(alias.Type())
			for _, m := range members(old.Scope().Lookup(name).Type()) {
				if token.IsExported(m) && !slices.Contains(now, m) {
					what := fmt.Sprintf(".%s.%s.%s: removed", strings.TrimPrefix(old.Path(), module), name, m)
					lost = append(lost, apidiff.Change{Message: what})
				}
			}
		}
	}
	return lost
}

func members(typ types.Type) (names []string) {
	for _, m := range typeutil.IntuitiveMethodSet(typ, nil) {
		names = append(names, m.Obj().Name())
	}
	if s, ok := typ.Underlying().(*types.Struct); ok {
		for f := range s.Fields() {
			names = append(names, f.Name())
		}
	}
	return names
}

// parseDeclarations drops the function bodies of a file. They are no part of an API, and most of the work of
// type-checking a release with all its dependencies.
func parseDeclarations(files *token.FileSet, name string, source []byte) (*ast.File, error) {
	f, err := parser.ParseFile(files, name, source, parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	for _, d := range f.Decls {
		if fn, ok := d.(*ast.FuncDecl); ok && fn.Body != nil {
			fn.Body.List = []ast.Stmt{&ast.ForStmt{Body: &ast.BlockStmt{}}} // needs no return statement
		}
	}
	return f, nil
}

// load returns the packages of a source tree that other modules can import.
func load(t *testing.T, dir string) *apidiff.Module {
	t.Helper()
	mode := packages.NeedName | packages.NeedTypes | packages.NeedImports | packages.NeedDeps
	pkgs, err := packages.Load(&packages.Config{Dir: dir, Mode: mode, ParseFile: parseDeclarations}, "./...")
	if err != nil {
		t.Fatal(err)
	}
	for p := range packages.Postorder(pkgs) {
		// Without the function bodies, some imports are unused. The type checker calls such errors soft.
		hard := slices.ContainsFunc(p.TypeErrors, func(e types.Error) bool { return !e.Soft })
		if hard || len(p.Errors) > len(p.TypeErrors) {
			t.Fatalf("%s does not compile in %s: %v", p, dir, p.Errors)
		}
	}
	for p := range packages.Postorder(pkgs) {
		if strings.HasPrefix(p.PkgPath, module+"/") && internal(p.Types) {
			forgetDirectory(p.Types)
		}
	}
	m := &apidiff.Module{Path: module}
	for _, p := range pkgs {
		if p.Name != "main" && !internal(p.Types) {
			m.Packages = append(m.Packages, p.Types)
		}
	}
	if len(m.Packages) == 0 {
		t.Fatalf("%s has no public packages", dir)
	}
	return m
}

package suites

import (
	"bytes"
	"fmt"
	"go/ast"
	"go/format"
	"go/parser"
	"go/token"
	"maps"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// etcd's integration tests import a framework that runs etcd's server in the test process. To run them on
// Pontoon, their functions are copied from the module at test time, and compiled against a stand-in.
const (
	etcdFramework = "go.etcd.io/etcd/tests/v3/framework/integration"
	ourFramework  = "github.com/pontoon-kv/pontoon/e2e/suites/internal/integration"
)

// integrationDirs are the packages of the listed tests, below the module's directory "integration".
var integrationDirs = []string{".", "clientv3", "clientv3/lease", "clientv3/watch"}

// sourceFunc is a function, and the file that declares it.
type sourceFunc struct {
	decl *ast.FuncDecl
	file *ast.File
}

// extraction is a test file in the making.
type extraction struct {
	fset    *token.FileSet
	funcs   map[string]*ast.FuncDecl
	imports map[string]string // name → path
}

// extractTests returns a test file with the named tests, and with the functions that they call.
func extractTests(module string, names []string) ([]byte, error) {
	x := extraction{fset: token.NewFileSet(), funcs: map[string]*ast.FuncDecl{}, imports: map[string]string{}}
	for _, dir := range integrationDirs {
		pkg, err := x.parse(filepath.Join(module, "integration", dir))
		if err != nil {
			return nil, err
		}
		for _, name := range names {
			x.add(pkg, name)
		}
	}
	var out bytes.Buffer
	out.WriteString("package integration_test\n")
	for name, path := range x.imports {
		fmt.Fprintf(&out, "import %s %q\n", name, strings.Replace(path, etcdFramework, ourFramework, 1))
	}
	for _, name := range slices.Sorted(maps.Keys(x.funcs)) {
		if err := format.Node(&out, x.fset, x.funcs[name]); err != nil {
			return nil, err
		}
		out.WriteString("\n")
	}
	return out.Bytes(), nil
}

// parse returns the functions in the test files of a directory.
func (x *extraction) parse(dir string) (map[string]sourceFunc, error) {
	paths, err := filepath.Glob(filepath.Join(dir, "*_test.go"))
	if err != nil {
		return nil, err
	}
	pkg := map[string]sourceFunc{}
	for _, path := range paths {
		file, err := parser.ParseFile(x.fset, path, nil, parser.SkipObjectResolution)
		if err != nil {
			return nil, err
		}
		for _, d := range file.Decls {
			if f, ok := d.(*ast.FuncDecl); ok && f.Recv == nil {
				pkg[f.Name.Name] = sourceFunc{f, file}
			}
		}
	}
	return pkg, nil
}

// add adds a function if the package has it, with the functions and imports that it uses.
func (x *extraction) add(pkg map[string]sourceFunc, name string) {
	f, ok := pkg[name]
	if !ok || x.funcs[name] != nil {
		return
	}
	x.funcs[name] = f.decl
	ast.Inspect(f.decl, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.CallExpr:
			if callee, ok := n.Fun.(*ast.Ident); ok {
				x.add(pkg, callee.Name)
			}
		case *ast.SelectorExpr:
			if qualifier, ok := n.X.(*ast.Ident); ok {
				x.addImport(f.file, qualifier.Name)
			}
		}
		return true
	})
}

func (x *extraction) addImport(file *ast.File, name string) {
	for _, spec := range file.Imports {
		p, _ := strconv.Unquote(spec.Path.Value)
		if spec.Name != nil && spec.Name.Name == name || spec.Name == nil && path.Base(p) == name {
			x.imports[name] = p
		}
	}
}

// Command longtests prints a -run pattern for the tests of a package that the default run skips or shortens.
//
//	go run ./e2e/internal/longtests DIRECTORY [-FLAG=VALUE...]
//
// It selects the tests that reach package longtest, or one of the given test flags, through any chain of declarations in
// the directory's test files. It matches names without resolving them, so it errs toward selecting too many.
package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"log"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

const (
	allTests = "."
	// long stands for any use of longtest that depends on the size of the run. It is not a valid identifier.
	long = "<long>"
)

var (
	testName = regexp.MustCompile(`^(Test|Fuzz|Example)`)
	// seedNames are the names of longtest that behave alike in all runs.
	seedNames = []string{"FirstSeed", "FirstSeedEnv", "NextSeed", "Seeds"}
)

func main() {
	log.SetFlags(0)
	if len(os.Args) < 2 {
		log.Fatal("invalid arguments: expected DIRECTORY [-FLAG=VALUE...]")
	}
	pattern, err := selectTests(os.Args[1], os.Args[2:])
	if err != nil {
		log.Fatalf("failed to select the long tests of %s: %v", os.Args[1], err)
	}
	fmt.Println(pattern)
}

// selectTests returns the pattern, or "" if there are no long tests.
func selectTests(dir string, flags []string) (string, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return "", err
	}
	g := graph{}
	for _, entry := range entries {
		if !strings.HasSuffix(entry.Name(), "_test.go") {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), filepath.Join(dir, entry.Name()), nil, parser.SkipObjectResolution)
		if err != nil {
			return "", err
		}
		g.addFile(file)
	}
	roots := []string{long, `"TEST_LONG"`}
	for _, flag := range flags {
		name, _, _ := strings.Cut(strings.TrimLeft(flag, "-"), "=")
		roots = append(roots, strconv.Quote(name))
	}
	var tests []string
	for _, name := range g.dependents(roots) {
		if name == "TestMain" || name == "init" { // they can configure any test
			return allTests, nil
		}
		if testName.MatchString(name) {
			tests = append(tests, name)
		}
	}
	if len(tests) == 0 {
		return "", nil
	}
	slices.Sort(tests)
	return "^(" + strings.Join(tests, "|") + ")$", nil
}

// A graph maps each identifier and literal to the top-level names whose declarations contain it.
type graph map[string][]string

func (g graph) addFile(file *ast.File) {
	imported := "longtest"
	for _, spec := range file.Imports {
		if spec.Name != nil && strings.HasSuffix(spec.Path.Value, `/longtest"`) {
			imported = spec.Name.Name
		}
	}
	if imported == "." { // its uses cannot be recognized
		g[long] = append(g[long], "init")
	}
	ast.Inspect(file, func(node ast.Node) bool {
		switch decl := node.(type) {
		case *ast.FuncDecl:
			g.add(decl.Name.Name, decl, imported)
			// Code outside the test files can call a method through an interface, so any user of the type may reach it.
			if decl.Recv != nil {
				for part := range ast.Preorder(decl.Recv.List[0].Type) {
					if receiver, ok := part.(*ast.Ident); ok {
						g.add(receiver.Name, decl, imported)
					}
				}
			}
		case *ast.TypeSpec:
			g.add(decl.Name.Name, decl, imported)
		case *ast.ValueSpec:
			for _, name := range decl.Names {
				g.add(name.Name, decl, imported)
			}
		default:
			return true
		}
		return false
	})
}

// add records what the declaration of name contains. imported is the file's name for package longtest.
func (g graph) add(name string, decl ast.Node, imported string) {
	for node := range ast.Preorder(decl) {
		switch node := node.(type) {
		case *ast.Ident:
			g[node.Name] = append(g[node.Name], name)
		case *ast.BasicLit:
			g[node.Value] = append(g[node.Value], name)
		case *ast.SelectorExpr:
			if pkg, ok := node.X.(*ast.Ident); ok && pkg.Name == imported && !slices.Contains(seedNames, node.Sel.Name) {
				g[long] = append(g[long], name)
			}
		}
	}
}

// dependents extends names by all that depend on them, directly or not.
func (g graph) dependents(names []string) []string {
	for i := 0; i < len(names); i++ {
		for _, user := range g[names[i]] {
			if !slices.Contains(names, user) {
				names = append(names, user)
			}
		}
	}
	return names
}

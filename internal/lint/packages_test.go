package lint

import (
	"cmp"
	"go/ast"
	"strings"
	"testing"
)

const (
	// methodsMax limits the methods of a type.
	methodsMax = 80
	// mainLinesMax limits package main of pontoon, which only assembles the commands.
	mainLinesMax = 200
)

func TestMainSize(t *testing.T) {
	lines := 0
	for _, s := range sources(t) {
		if !s.test && s.dir() == "cmd/pontoon" {
			lines += strings.Count(string(s.text), "\n")
		}
	}
	if lines == 0 || lines >= mainLinesMax {
		t.Errorf("cmd/pontoon has %d lines, expected under %d: commands belong in its internal packages", lines, mainLinesMax)
	}
}

// methodsAllowed has the types that exceed methodsMax. Their numbers may only shrink, and no type may be added.
var methodsAllowed = map[string]int{
	"cmd/pontoon/node.Node": 151,
	"placement.Service":     95,
	"rangegroup.Replica":    102,
	"storage.Engine":        82,
}

// TestMethodCounts counts the methods of a wrapper, which holds only a pointer to another type of its package, as that
// type's: they share all its state, so moving a method there makes nothing simpler.
func TestMethodCounts(t *testing.T) {
	methods, wrapped := map[string]int{}, map[string]string{}
	for _, s := range sources(t) {
		if s.test {
			continue
		}
		for n := range ast.Preorder(s.ast) {
			switch n := n.(type) {
			case *ast.FuncDecl:
				if n.Recv != nil {
					methods[s.dir()+"."+receiverName(n.Recv)]++
				}
			case *ast.TypeSpec:
				if inner := wrappedType(n); inner != "" {
					wrapped[s.dir()+"."+n.Name.Name] = s.dir() + "." + inner
				}
			}
		}
	}
	total := map[string]int{}
	for name, n := range methods {
		total[cmp.Or(wrapped[name], name)] += n
	}
	for name, n := range total {
		if limit := max(methodsMax, methodsAllowed[name]); n > limit {
			t.Errorf("%s and its wrappers have %d methods, the limit is %d: give the new work a type with its own state",
				name, n, limit)
		}
	}
	for name, allowed := range methodsAllowed {
		if total[name] < allowed {
			t.Errorf("%s is down to %d methods: lower or delete its entry in methodsAllowed", name, total[name])
		}
	}
}

// wrappedType returns T for a struct whose only field is a *T of the same package.
func wrappedType(spec *ast.TypeSpec) string {
	s, ok := spec.Type.(*ast.StructType)
	if !ok || s.Fields.NumFields() != 1 {
		return ""
	}
	if _, ok := s.Fields.List[0].Type.(*ast.StarExpr); !ok {
		return ""
	}
	return receiverName(s.Fields)
}

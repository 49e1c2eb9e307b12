package lint

import (
	"go/ast"
	"strings"
	"testing"
)

const (
	// fieldsMax limits the private state of a struct.
	fieldsMax = 35
	// mainLinesMax limits package main of pontoon, which only assembles the commands.
	mainLinesMax = 200
)

func TestMainSize(t *testing.T) {
	t.Chdir(moduleRoot)
	lines := 0
	for _, s := range sources(t) {
		if !s.test && s.dir() == "cmd/pontoon" {
			lines += codeLines(s.text)
		}
	}
	if lines == 0 || lines >= mainLinesMax {
		t.Errorf("cmd/pontoon has %d lines, expected under %d: commands belong in its internal packages", lines, mainLinesMax)
	}
}

// fieldsAllowed has the structs that exceed fieldsMax. Their numbers may only shrink, and no struct may be added.
var fieldsAllowed = map[string]int{
	"cmd/pontoon/node.Node": 49,
	"multiraft.Host":        40,
	"api.Services":          37,
	"storage.Engine":        38,
}

// TestFieldCounts keeps the product's types from owning ever more state.
func TestFieldCounts(t *testing.T) {
	t.Chdir(moduleRoot)
	fields := map[string]int{}
	for _, s := range sources(t) {
		if s.test || strings.HasPrefix(s.dir(), "e2e/") {
			continue
		}
		for n := range ast.Preorder(s.ast) {
			if spec, ok := n.(*ast.TypeSpec); ok {
				name := s.dir() + "." + spec.Name.Name
				fields[name] = max(fields[name], privateFields(spec.Type)) // each platform may declare it
			}
		}
	}
	for name, n := range fields {
		if limit := max(fieldsMax, fieldsAllowed[name]); n > limit {
			t.Errorf("%s has %d fields, the limit is %d: move related fields and their methods to a type of their own", name, n, limit)
		}
	}
	for name, allowed := range fieldsAllowed {
		if fields[name] < allowed {
			t.Errorf("%s is down to %d fields: lower or delete its entry in fieldsAllowed", name, fields[name])
		}
	}
}

// privateFields counts the unexported and embedded fields of a struct. Exported ones are options or results, not state.
// An anonymous struct has no methods, so its fields count as its owner's.
func privateFields(typ ast.Expr) (n int) {
	s, ok := typ.(*ast.StructType)
	if !ok {
		return 0
	}
	for _, field := range s.Fields.List {
		if len(field.Names) == 0 {
			n++
		}
		for _, name := range field.Names {
			if !name.IsExported() {
				n += max(1, privateFields(field.Type))
			}
		}
	}
	return n
}

package lint

import (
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

func TestMethodCounts(t *testing.T) {
	methods := map[string]int{}
	for _, s := range sources(t) {
		for _, d := range s.ast.Decls {
			if f, ok := d.(*ast.FuncDecl); ok && f.Recv != nil && !s.test {
				methods[s.dir()+"."+receiverName(f.Recv)]++
			}
		}
	}
	for name, n := range methods {
		if n > methodsMax {
			t.Errorf("%s has %d methods, the limit is %d: give the new work a type of its own", name, n, methodsMax)
		}
	}
}

package lint

import (
	"go/ast"
	"strings"
	"testing"
)

const (
	// packageFilesMax limits the hand-written files of a package, without its tests.
	packageFilesMax = 35
	// mainLinesMax limits package main of pontoon, which only assembles the commands.
	mainLinesMax = 200
)

// methodsMax limits the methods of types that tend to collect unrelated work.
var methodsMax = map[string]int{
	"cmd/pontoon/node.Node": 85, "rangegroup.Replica": 74, "rangegroup/pipeline.Pipeline": 134, "router.Router": 60,
}

func TestPackageSizes(t *testing.T) {
	files, mainLines := map[string]int{}, 0
	for _, s := range sources(t) {
		if s.test {
			continue
		}
		files[s.dir()]++
		if s.dir() == "cmd/pontoon" {
			mainLines += strings.Count(string(s.text), "\n")
		}
	}
	for dir, n := range files {
		if n > packageFilesMax {
			t.Errorf("%s has %d source files, the limit is %d: extract a package", dir, n, packageFilesMax)
		}
	}
	if mainLines == 0 || mainLines >= mainLinesMax {
		t.Errorf("cmd/pontoon has %d lines, expected under %d: commands belong in its internal packages",
			mainLines, mainLinesMax)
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
	for name, limit := range methodsMax {
		switch n := methods[name]; {
		case n == 0:
			t.Errorf("%s has no methods: was it renamed?", name)
		case n > limit:
			t.Errorf("%s has %d methods, the limit is %d: give the new work a type of its own", name, n, limit)
		}
	}
}

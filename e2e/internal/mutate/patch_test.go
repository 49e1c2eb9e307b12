package main

import (
	"strings"
	"testing"
	"testing/fstest"
)

func TestApplyPatch(t *testing.T) {
	// A bar separates lines.
	for _, tc := range []struct{ name, file, hunk, want, err string }{
		{name: "reworded context", file: "// new|// text|a()|b()", hunk: " // old|-a()|+x()| b()", want: "// new|// text|x()|b()"},
		{name: "reworded trailing comment", file: "a() // new", hunk: "-a() // old|+x()", want: "x()"},
		{name: "comment among removed lines", file: "a()||// new|b()|c()", hunk: "-// old|-a()|-b()", want: "c()"},
		{name: "realigned", file: "a:   1,", hunk: "-a: 1,|+a: 2,", want: "a: 2,"},
		{name: "slashes in a string", file: `f("//a")|f("//b")`, hunk: `-f("//b")`, want: `f("//a")`},
		{name: "changed context", file: "p()|b()|q()", hunk: " a()|-b()| c()", want: "p()|q()"},
		{name: "repeated line", file: "a()|f()|b()|// new|f()", hunk: " b()|-f()|+x()", want: "a()|f()|b()|// new|x()"},
		{name: "insertion", file: "a()|b()|// new|c()", hunk: " b()| // old|+x()| c()", want: "a()|b()|x()|// new|c()"},
		{name: "moved line", file: "a()|b()|c()", hunk: "-a()| b()|+a()| c()", want: "b()|a()|c()"},
		{name: "reordered hunks", file: "b()|a()", hunk: "-a()|+x()|@@|-b()|+y()|+z()", want: "y()|z()|x()"},
		{name: "changed code", file: "a(1)|// a()", hunk: "-a()", err: "not in the file"},
		{name: "only comments differ", file: "// one|f()|// two|f()", hunk: " // two|-f()", err: "ambiguous"},
		{name: "repeated context", file: "a()|f()|a()|f()", hunk: " a()|-f()", err: "ambiguous"},
		{name: "only a brace matches", file: "a()|g()|}|f()|}|f()", hunk: " a()|-f()| }", err: "ambiguous"},
		{name: "overlap", file: "a()|b()", hunk: "-a()|-b()|@@|-b()", err: "the same code"},
		{name: "no change", file: "a() // old", hunk: "-a() // old|+a() // new", err: "changes code"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			lines := strings.NewReplacer("|", "\n").Replace
			root := fstest.MapFS{"f.go": {Data: []byte(lines(tc.file))}}
			got, err := applyPatch(root, lines("Rule: r.|--- a/f.go|+++ b/f.go|@@ -9,1 +9,1 @@|"+tc.hunk+"|"))
			if (err == nil) != (tc.err == "") || err != nil && !strings.Contains(err.Error(), tc.err) {
				t.Fatalf("got error %v, want %q", err, tc.err)
			}
			if got["f.go"] != lines(tc.want) {
				t.Errorf("got %q, want %q", got["f.go"], lines(tc.want))
			}
		})
	}
}

func TestApplyPatchToSeveralFiles(t *testing.T) {
	root, patch := fstest.MapFS{}, ""
	for _, name := range []string{"f", "g"} {
		root[name] = &fstest.MapFile{Data: []byte("a()\n")}
		patch += strings.ReplaceAll("diff --git a/F b/F\nindex 1..2 100644\n--- a/F\n+++ b/F\n@@ -1 +1 @@\n-a()\n+F()\n", "F", name)
	}
	got, err := applyPatch(root, patch)
	if err != nil || got["f"] != "f()\n" || got["g"] != "g()\n" {
		t.Errorf("got %q, %v", got, err)
	}
}

package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"slices"
	"strings"
)

// selector is the environment variable that names the active patch in a combined build.
const selector = "TEST_MUTANT"

// A combination holds many patches in one build, because compiling a mutant takes much longer than catching it. Each
// patched function is added under a new name, and the original calls it instead if its patch is active.
type combination struct {
	root  fs.FS
	files map[string]*goFile
	count int // of the added functions, for their names
}

// A goFile is a parsed file, with the code to insert into it.
type goFile struct {
	*ast.File
	text       string
	imports    map[string]bool
	insertions map[token.Pos]string
}

func parseFile(name, text string) (*goFile, error) {
	parsed, err := parser.ParseFile(token.NewFileSet(), name, text, parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	f := &goFile{File: parsed, text: text, imports: map[string]bool{}, insertions: map[token.Pos]string{}}
	for _, spec := range f.Imports {
		f.imports[f.source(spec)] = true
	}
	f.Decls = slices.DeleteFunc(f.Decls, func(d ast.Decl) bool { return strings.HasPrefix(f.source(d), "import") })
	return f, nil
}

func (f *goFile) between(from, to token.Pos) string { return f.text[from-f.FileStart : to-f.FileStart] }

func (f *goFile) source(n ast.Node) string { return f.between(n.Pos(), n.End()) }

// add adds the files that a patch has changed. It returns false, and adds nothing, if the patch needs its own build.
func (c *combination) add(patch string, texts map[string]string) (bool, error) {
	patched := map[string]*goFile{}
	for name, text := range texts {
		original, err := c.open(name)
		if err != nil {
			return false, err
		}
		if patched[name], err = parseFile(name, text); err != nil {
			return false, err
		}
		if !onlyBodiesDiffer(original, patched[name]) {
			return false, nil
		}
	}
	for _, name := range slices.Sorted(maps.Keys(patched)) {
		c.merge(patch, c.files[name], patched[name])
	}
	return true, nil
}

func (c *combination) open(name string) (*goFile, error) {
	if f := c.files[name]; f != nil {
		return f, nil
	}
	text, err := fs.ReadFile(c.root, name)
	if err != nil {
		return nil, err
	}
	f, err := parseFile(name, string(text))
	if err == nil {
		c.files[name] = f
	}
	return f, err
}

func onlyBodiesDiffer(a, b *goFile) bool {
	return slices.EqualFunc(a.Decls, b.Decls, func(x, y ast.Decl) bool { return a.fixedPart(x) == b.fixedPart(y) })
}

// fixedPart returns the part of a declaration that cannot be switched at run time.
func (f *goFile) fixedPart(d ast.Decl) string {
	fn, ok := d.(*ast.FuncDecl)
	if !ok || fn.Body == nil || fn.Recv != nil && len(names(fn.Recv.List...)) == 0 {
		return f.source(d)
	}
	return f.between(fn.Pos(), fn.Body.Pos())
}

// merge adds no line between those of the original, so that stack traces still match the source.
func (c *combination) merge(patch string, f, patched *goFile) {
	for _, spec := range append(slices.Sorted(maps.Keys(patched.imports)), `mutantos "os"`) {
		if !f.imports[spec] {
			f.imports[spec] = true
			f.insertions[f.Name.End()] += "; import " + spec
		}
	}
	for i, d := range f.Decls {
		if f.source(d) == patched.source(patched.Decls[i]) {
			continue
		}
		c.count++
		name := fmt.Sprint("mutant", c.count)
		declaration, call := patched.renamed(patched.Decls[i].(*ast.FuncDecl), name)
		f.insertions[d.(*ast.FuncDecl).Body.Lbrace+1] += fmt.Sprintf(" if %sActive { %s };", name, call)
		// With the directive, the compiler's errors name the patch.
		f.insertions[f.FileEnd] += fmt.Sprintf("\nvar %sActive = mutantos.Getenv(%q) == %q\n//line /%[3]s:1\n%s\n",
			name, selector, patch, declaration)
	}
}

// renamed returns a copy of fn, and the statements with which fn calls it and returns. Blank parameters are left out,
// because they cannot be passed on.
func (f *goFile) renamed(fn *ast.FuncDecl, name string) (declaration, call string) {
	call = name
	if fn.Recv != nil {
		call = names(fn.Recv.List...)[0] + "." + name
	}
	if types := fn.Type.TypeParams; types != nil {
		name += f.source(types)
		call += "[" + strings.Join(names(types.List...), ", ") + "]"
	}
	var params, args []string
	for _, field := range fn.Type.Params.List {
		for _, param := range names(field) {
			params = append(params, param+" "+f.source(field.Type))
			if _, variadic := field.Type.(*ast.Ellipsis); variadic {
				param += "..."
			}
			args = append(args, param)
		}
	}
	declaration = f.between(fn.Pos(), fn.Name.Pos()) + name + "(" + strings.Join(params, ", ") + f.between(fn.Type.Params.Closing, fn.End())
	call += "(" + strings.Join(args, ", ") + ")"
	if fn.Type.Results == nil {
		return declaration, call + "; return"
	}
	return declaration, "return " + call
}

// names returns the names that are not blank.
func names(fields ...*ast.Field) (all []string) {
	for _, field := range fields {
		for _, ident := range field.Names {
			if ident.Name != "_" {
				all = append(all, ident.Name)
			}
		}
	}
	return all
}

// texts returns the new contents of the files.
func (c *combination) texts() map[string]string {
	texts := map[string]string{}
	for name, f := range c.files {
		var text strings.Builder
		from := f.FileStart
		for _, at := range slices.Sorted(maps.Keys(f.insertions)) {
			text.WriteString(f.between(from, at) + f.insertions[at])
			from = at
		}
		texts[name] = text.String() + f.between(from, f.FileEnd)
	}
	return texts
}

// Mutate applies the patches of .ci/mutants. Unlike git apply, it ignores comments, spacing and line numbers, so a patch
// keeps applying until the code that it replaces changes. Run it in the repository's root:
//
//	mutate PATCH...       checks that the patches apply
//	mutate -o DIR PATCH   writes the patched files to DIR, with an overlay.json for go build
package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"path/filepath"
)

func main() {
	dir := flag.String("o", "", "write the patched files and overlay.json to this `directory`")
	flag.Parse()
	if flag.NArg() == 0 || *dir != "" && flag.NArg() > 1 {
		fmt.Fprintln(os.Stderr, "usage: mutate PATCH... | mutate -o DIR PATCH")
		os.Exit(2)
	}
	status := 0
	for _, patch := range flag.Args() {
		if err := run(patch, *dir); err != nil {
			fmt.Fprintf(os.Stderr, "%s does not apply: %v\n", patch, err)
			status = 1
		}
	}
	os.Exit(status)
}

func run(patch, dir string) error {
	text, err := os.ReadFile(patch)
	if err != nil {
		return err
	}
	files, err := applyPatch(os.DirFS("."), string(text))
	if err != nil || dir == "" {
		return err
	}
	return writeOverlay(dir, files)
}

func writeOverlay(dir string, files map[string]string) error {
	root, err := os.Getwd()
	if err != nil {
		return err
	}
	replace := map[string]string{}
	for name, text := range files {
		patched := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(patched), 0o755); err != nil {
			return err
		}
		if err := os.WriteFile(patched, []byte(text), 0o644); err != nil {
			return err
		}
		replace[filepath.Join(root, name)] = patched
	}
	overlay, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, "overlay.json"), overlay, 0o644)
}

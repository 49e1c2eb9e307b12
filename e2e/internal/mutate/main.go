// Mutate applies the patches of .ci/mutants. Unlike git apply, it ignores comments, spacing and line numbers, so a patch
// keeps applying until the code that it replaces changes. Run it in the repository's root:
//
//	mutate PATCH...          checks that the patches apply
//	mutate -o DIR PATCH...   writes overlays for go build, and prints each patch after the directory of its overlay.json
//
// Patches that change only function bodies share the overlay in DIR/combined, and take effect when TEST_MUTANT names them.
package main

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
)

func main() {
	dir := flag.String("o", "", "write the overlays to this `directory`")
	flag.Parse()
	if flag.NArg() == 0 {
		fmt.Fprintln(os.Stderr, "usage: mutate [-o DIR] PATCH...")
		os.Exit(2)
	}
	if err := run(flag.Args(), *dir); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(patches []string, dir string) error {
	c := &combination{root: os.DirFS("."), files: map[string]*goFile{}}
	combined := filepath.Join(dir, "combined")
	var errs []error
	for i, patch := range patches {
		files, added, err := load(c, patch)
		switch {
		case err != nil:
			errs = append(errs, fmt.Errorf("%s does not apply: %w", patch, err))
		case dir == "":
		case added:
			fmt.Println(combined, patch)
		default:
			own := filepath.Join(dir, fmt.Sprint(i))
			errs = append(errs, writeOverlay(own, files))
			fmt.Println(own, patch)
		}
	}
	if dir != "" {
		errs = append(errs, writeOverlay(combined, c.texts()))
	}
	return errors.Join(errs...)
}

// load returns the files that a patch changes, and adds them to c if possible.
func load(c *combination, patch string) (files map[string]string, added bool, err error) {
	text, err := os.ReadFile(patch)
	if err != nil {
		return nil, false, err
	}
	if files, err = applyPatch(c.root, string(text)); err != nil {
		return nil, false, err
	}
	added, err = c.add(patch, files)
	return files, added, err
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

// Command load runs e2e/peers/speed, for the commands that the manual of 0.2.0 gives.
package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/pontoon-kv/pontoon/e2e/internal/checkout"
)

func main() {
	root, err := checkout.Root()
	if err == nil {
		cmd := exec.Command("go", append([]string{"run", "./speed"}, os.Args[1:]...)...)
		cmd.Dir, cmd.Stdout, cmd.Stderr = filepath.Join(root, "e2e", "peers"), os.Stdout, os.Stderr
		err = cmd.Run()
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "load:", err)
		os.Exit(1)
	}
}

package keyscmd

import (
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/bulk"
	"github.com/spf13/cobra"
)

// TestPrintedCommandsNameCurrentContext: after pontoon context use, they must not change another cluster.
func TestPrintedCommandsNameCurrentContext(t *testing.T) {
	w := &write{}
	w.registerFlags(&cobra.Command{Use: "rm"}, "")
	if err := w.cmd.Flags().Lookup("context").Value.Set("prod"); err != nil { // as connecting does
		t.Fatal(err)
	}
	for _, command := range []string{w.resumeCommand(), w.undoCommand(&bulk.Changes{}, 1)} {
		if !strings.Contains(command, " --context=prod") {
			t.Error(command)
		}
	}
}

package cli

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cmdtest"
)

// TestQuoteSurvivesShell has a shell read quoted words back.
func TestQuoteSurvivesShell(t *testing.T) {
	seed := rand.Uint64()
	random := rand.New(rand.NewPCG(seed, 0))
	pieces := []string{"a", "/", "-", "=", " ", "'", `"`, `\`, "$a", "*", "~", "#", "\n", "é", "\u202e", "\xff", `\x00`, `\x41`}
	var printed strings.Builder
	texts := make([]string, 300)
	for i := range texts {
		for range random.IntN(6) {
			texts[i] += pieces[random.IntN(len(pieces))]
		}
		fmt.Fprintf(&printed, "  pontoon %s\n", ShellQuote(texts[i]))
	}
	commands := cmdtest.Paste(t, printed.String())
	if len(commands) != len(texts) {
		t.Fatalf("seed %d: got %d commands, want %d", seed, len(commands), len(texts))
	}
	for i, args := range commands {
		if len(args) != 1 || args[0] != texts[i] {
			t.Errorf("seed %d: %q arrives as %q", seed, texts[i], args)
		}
	}
}

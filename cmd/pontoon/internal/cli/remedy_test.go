package cli

import (
	"io"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cmdtest"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
)

// TestRemedySurvivesShell prints commands on a narrow terminal, and has a shell read them back.
func TestRemedySurvivesShell(t *testing.T) {
	seed := rand.Uint64()
	random := rand.New(rand.NewPCG(seed, 0))
	pieces := []string{"a", "/", "-", "=", " ", "'", `"`, `\`, "$a", "*", "~", "#", "\n", "é", "\u202e", "\xff", `\x00`, `\x41`}
	var printed strings.Builder
	narrow := &term.Terminal{Writer: &printed, Width: func() int { return 30 }}
	texts := make([]string, 300)
	for i := range texts {
		for range random.IntN(6) {
			texts[i] += pieces[random.IntN(len(pieces))]
		}
		PrintRemedy(narrow, "rule set", LiteralKeyArg(texts[i]+"\x00"), "--require", texts[i])
		PrintRemedy(narrow, "rule set", LiteralKeyArg(texts[i]), "--require", texts[i])
	}
	commands := cmdtest.Paste(t, printed.String())
	if len(commands) != 2*len(texts) {
		t.Fatalf("seed %d: got %d commands, want %d", seed, len(commands), 2*len(texts))
	}
	for i, args := range commands {
		text := texts[i/2]
		key := text
		if i%2 == 0 {
			key += "\x00"
		}
		operand, label := args[2], args[4]
		if strings.HasPrefix(key, "-") {
			operand, label = args[6], args[3]
		}
		if ParseKeyOrLiteral(io.Discard, operand) != key || label != text {
			t.Errorf("seed %d: key %q arrives as %q", seed, key, args)
		}
	}
}

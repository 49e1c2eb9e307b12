package cli

import (
	"io"
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"
)

func TestPrintedKeysAreAccepted(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 0))
	parts := []string{"a", "x", "00", `\`, `"`, "'", "\x00", "\n", "\xff", "é", "\u202e"}
	for range 1000 {
		key := ""
		for range rng.IntN(6) {
			key += parts[rng.IntN(len(parts))]
		}
		quoted := strconv.Quote(key)
		for _, arg := range []string{quoted, quoted[1 : len(quoted)-1]} {
			if got, err := ParseKey(arg); err != nil || string(got) != key {
				t.Fatalf("ParseKey(%s) = %q, %v", arg, got, err)
			}
		}
		if got := ParseKeyOrLiteral(io.Discard, quoted); strings.Contains(key, "\x00") && got != key {
			t.Fatalf("ParseKeyOrLiteral(%s) = %q", quoted, got)
		}
	}
}

func TestLiteralKeysKeepTheirMeaning(t *testing.T) {
	for arg, want := range map[string]string{
		"/a/": "/a/", `"a"`: `"a"`, `""`: `""`, `/bin/\x00`: "/bin/\x00", "\xfd" + `\xFE\n`: "\xfd\xfe\n",
		`CORP\tom`: `CORP\tom`, `CORP\user`: `CORP\user`, `dev\x2dsda`: `dev\x2dsda`, `\\host\`: `\\host\`,
	} {
		var warning strings.Builder
		if got := ParseKeyOrLiteral(&warning, arg); got != want || (warning.Len() > 0) != strings.ContainsAny(want, `\"`) {
			t.Errorf("%s: got %q and the warning %q", arg, got, &warning)
		}
	}
}

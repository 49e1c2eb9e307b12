package tlsserve

import (
	"os"
	"strings"
	"testing"

	"go.uber.org/zap"
)

// TestEveryBlockCounts writes bundles over the files of a running node. None may lose a certificate silently.
func TestEveryBlockCounts(t *testing.T) {
	info := selfSigned(t)
	read := func(file string) string {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	own := read(info.CertFile)
	other := read(selfSigned(t).CertFile)
	for name, tc := range map[string]struct {
		text   string
		intact bool
	}{
		"two":                    {own + other, true},
		"comments and a key":     {"# CAs\n" + own + read(info.KeyFile) + other + "\n# end", true},
		"byte-order marks":       {"\ufeff" + own + "\ufeff" + other, true},
		"truncated at the end":   {own + other[:100], false},
		"truncated in between":   {own + other[:100] + "\n" + other, false},
		"indented":               {own + " " + other + other, false},
		"invalid base64":         {own + strings.Replace(other, "\n", "\n!", 1) + other, false},
		"joined without newline": {own + strings.TrimSpace(other) + other + other, false},
	} {
		if err := os.WriteFile(info.CertFile, []byte(own), 0o600); err != nil {
			t.Fatal(err)
		}
		trust, err := NewTrust(info.CertFile, "", zap.NewNop())
		if err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(info.CertFile, []byte(tc.text), 0o600); err != nil {
			t.Fatal(err)
		}
		_, poolErr := loadPool(info.CertFile)
		_, pairErr := LoadKeyPair(info.CertFile, info.KeyFile)
		for _, err := range []error{trust.reload(), poolErr, pairErr} {
			if (err == nil) != tc.intact || err != nil && !strings.Contains(err.Error(), "PEM block on line") {
				t.Errorf("%s: %v", name, err)
			}
		}
		if got := len(trust.CAs()); (got == 2) != tc.intact || got == 0 {
			t.Errorf("%s: %d CAs are trusted", name, got)
		}
	}
}

package tlsserve

import (
	"bytes"
	"os"
	"path/filepath"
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

// TestDirectoryOfCAs: only the files named *.crt count, and they are reloaded like a single file.
func TestDirectoryOfCAs(t *testing.T) {
	dir := t.TempDir()
	if _, err := NewTrust(dir, "", zap.NewNop()); err == nil {
		t.Error("an empty directory is accepted")
	}
	add := func(name string) {
		text, err := os.ReadFile(selfSigned(t).CertFile)
		if err == nil {
			err = os.WriteFile(filepath.Join(dir, name), bytes.TrimSpace(text), 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	add("a.crt")
	add("a.crt.old")
	trust, err := NewTrust(dir, "", zap.NewNop())
	if err != nil || len(trust.CAs()) != 1 {
		t.Fatalf("want one CA: %v", err)
	}
	add("b.crt")
	if err := trust.reload(); err != nil || len(trust.CAs()) != 2 {
		t.Errorf("got %d CAs, want 2: %v", len(trust.CAs()), err)
	}
}

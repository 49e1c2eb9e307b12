package tlsserve

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	"golang.org/x/text/encoding/unicode"
)

const mark = "\ufeff"

func pemOfCA(t *testing.T, name string) string {
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	ca := &x509.Certificate{SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: name}, IsCA: true, BasicConstraintsValid: true}
	der, err := x509.CreateCertificate(rand.Reader, ca, ca, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
}

func TestMarkedCAs(t *testing.T) {
	a, b := pemOfCA(t, "a"), pemOfCA(t, "b")
	wide, err := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(a + b)
	if err != nil {
		t.Fatal(err)
	}
	for name, tc := range map[string]struct {
		file string
		want []string
	}{
		"no mark":               {file: a + b},
		"before a comment":      {file: mark + "# CAs\n" + a + b},
		"also listed unmarked":  {file: mark + a + b + a},
		"at the start":          {file: mark + a + b, want: []string{"CN=a"}},
		"in a concatenated one": {file: a + mark + b, want: []string{"CN=b"}},
		"UTF-16":                {file: wide, want: []string{"CN=a", "CN=b"}},
	} {
		if got := MarkedCAs([]byte(tc.file)); !slices.Equal(got, tc.want) {
			t.Errorf("%s: got %q, want %q", name, got, tc.want)
		}
	}
}

// TestMarkedCAIsLogged: each new content of a CA file is reported once, although every handshake reads it.
func TestMarkedCAIsLogged(t *testing.T) {
	a, b := pemOfCA(t, "a"), pemOfCA(t, "b")
	file := filepath.Join(t.TempDir(), "ca.pem")
	core, logs := observer.New(zap.WarnLevel)
	var trust *Trust
	for i, step := range []struct{ content, subject string }{
		{content: mark + a + b, subject: "CN=a"},
		{content: a + b},
		{content: a + mark + b, subject: "CN=b"},
	} {
		err := os.WriteFile(file, []byte(step.content), 0o600)
		if err == nil && trust == nil {
			trust, err = NewTrust(file, "", zap.New(core))
		}
		if err != nil {
			t.Fatal(err)
		}
		for range 3 {
			if err := trust.Enforce(); err != nil || len(trust.CAs()) != 2 {
				t.Fatalf("step %d: %d CAs, error %v", i, len(trust.CAs()), err)
			}
		}
		var got, want []string
		for _, line := range logs.TakeAll() {
			got = append(got, fmt.Sprint(line.ContextMap()))
		}
		if step.subject != "" {
			want = []string{fmt.Sprintf("map[file:%s subjects:[%s]]", file, step.subject)}
		}
		if !slices.Equal(got, want) {
			t.Errorf("step %d: got %q, want %q", i, got, want)
		}
	}
}

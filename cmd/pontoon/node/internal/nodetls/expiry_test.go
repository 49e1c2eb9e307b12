package nodetls

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"math/big"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// TestCertificateFault checks the reports about a certificate for 100 days, and about one for a year.
func TestCertificateFault(t *testing.T) {
	const day = 24 * time.Hour
	begin := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	file := func(valid time.Duration) string {
		c := &x509.Certificate{SerialNumber: big.NewInt(1), NotBefore: begin, NotAfter: begin.Add(valid)}
		der, err := x509.CreateCertificate(rand.Reader, c, c, &key.PublicKey, key)
		if err != nil {
			t.Fatal(err)
		}
		name := filepath.Join(t.TempDir(), "c.crt")
		text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
		if err := os.WriteFile(name, text, 0o600); err != nil {
			t.Fatal(err)
		}
		return name
	}
	for _, tc := range []struct {
		valid, age time.Duration
		want       string
	}{
		{100 * day, -day, "not valid before"},
		{100 * day, 79 * day, ""},
		{100 * day, 81 * day, "expires at 2026-04-11"},
		{100 * day, 101 * day, "expired at"},
		{365 * day, 340 * day, ""},
		{365 * day, 345 * day, "expires at"},
	} {
		got := ""
		c, err := readCertificate(file(tc.valid))
		if err != nil {
			t.Fatal(err)
		}
		if err := certificateFault(c, begin.Add(tc.age)); err != nil {
			got = err.Error()
		}
		if (got == "") != (tc.want == "") || !strings.Contains(got, tc.want) {
			t.Errorf("for %v, after %v: %q; want %q", tc.valid, tc.age, got, tc.want)
		}
	}
	if _, err := readCertificate(filepath.Join(t.TempDir(), "none")); err == nil {
		t.Error("a file that is gone")
	}
}

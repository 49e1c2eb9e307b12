package node

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// identityFiles is a certificate and its key, in memory and in files.
type identityFiles struct {
	t             *testing.T
	cert          *x509.Certificate
	key           *ecdsa.PrivateKey
	text          []byte
	file, keyFile string
}

func checked[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func writeTLSFile(t *testing.T, name string, text []byte) string {
	t.Helper()
	if err := os.WriteFile(name, text, 0o600); err != nil {
		t.Fatal(err)
	}
	return name
}

// signCertificate completes a template and signs it. Without a CA it is self-signed.
func signCertificate(t *testing.T, ca *identityFiles, name string, days int, c *x509.Certificate) *identityFiles {
	id := &identityFiles{t: t, cert: c, key: checked(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))}
	if ca == nil {
		ca = id
	}
	c.Subject, c.SerialNumber = pkix.Name{CommonName: name}, checked(rand.Int(rand.Reader, big.NewInt(1<<62)))
	c.NotBefore, c.NotAfter = time.Now().Add(-time.Hour), time.Now().AddDate(0, 0, days)
	der := checked(x509.CreateCertificate(rand.Reader, c, ca.cert, &id.key.PublicKey, ca.key))
	id.cert, id.text = checked(x509.ParseCertificate(der)), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	dir := t.TempDir()
	key := pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: checked(x509.MarshalECPrivateKey(id.key))})
	id.file, id.keyFile = writeTLSFile(t, filepath.Join(dir, "crt"), id.text), writeTLSFile(t, filepath.Join(dir, "key"), key)
	return id
}

func newCA(t *testing.T, name string, days int) *identityFiles {
	return signCertificate(t, nil, name, days, &x509.Certificate{
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	})
}

// issue returns a certificate for an IP address, or without alternative names if ip is empty.
func (ca *identityFiles) issue(name, ip string, usages ...x509.ExtKeyUsage) *identityFiles {
	c := &x509.Certificate{ExtKeyUsage: usages}
	if ip != "" {
		c.IPAddresses = []net.IP{net.ParseIP(ip)}
	}
	return signCertificate(ca.t, ca, name, 30, c)
}

func (ca *identityFiles) node(name string) *identityFiles {
	return ca.issue(name, "127.0.0.1", x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth)
}

func (ca *identityFiles) crl(revoked ...*identityFiles) []byte {
	list := &x509.RevocationList{Number: big.NewInt(1), ThisUpdate: time.Now(), NextUpdate: time.Now().Add(time.Hour)}
	for _, id := range revoked {
		list.RevokedCertificateEntries = append(list.RevokedCertificateEntries,
			x509.RevocationListEntry{SerialNumber: id.cert.SerialNumber, RevocationTime: time.Now()})
	}
	return checked(x509.CreateRevocationList(rand.Reader, list, ca.cert, ca.key))
}

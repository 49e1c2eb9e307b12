package tlsserve

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/text/textfile"
)

// ParseCertificates returns all certificates of a PEM file. Other blocks, such as a key, are skipped. A damaged block is
// an error, so that a file that is being written, or was badly edited, does not silently drop a certificate.
func ParseCertificates(text []byte) ([]*x509.Certificate, error) {
	begin := []byte("-----BEGIN")
	var certs []*x509.Certificate
	for rest := text; bytes.Contains(rest, begin); {
		start := len(text) - len(rest) + bytes.Index(rest, begin)
		line := 1 + bytes.Count(text[:start], []byte("\n"))
		block, after := pem.Decode(rest)
		skipped := bytes.Count(rest[:len(rest)-len(after)], begin) > 1 // Decode passes over what it cannot read
		if block == nil || skipped {
			return nil, fmt.Errorf("the PEM block on line %d is truncated or malformed", line)
		}
		rest = after
		if block.Type != "CERTIFICATE" {
			continue
		}
		c, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, fmt.Errorf("line %d: %w", line, err)
		}
		certs = append(certs, c)
	}
	if len(certs) == 0 {
		return nil, errors.New("the file has no certificate in PEM format")
	}
	return certs, nil
}

// ParseCRLs reads one or more concatenated CRLs in DER format, and returns the issuers that have revoked each
// serial number. A CRL whose issuer is among cas must have its signature: a flipped bit would otherwise
// reinstate a certificate.
func ParseCRLs(der []byte, cas []*x509.Certificate) (map[string][]string, error) {
	revoked := map[string][]string{}
	for {
		list, err := x509.ParseRevocationList(der)
		if err != nil {
			return nil, err
		}
		if err := checkSignature(list, cas); err != nil {
			return nil, err
		}
		issuer := string(list.RawIssuer)
		for _, e := range list.RevokedCertificateEntries {
			serial := string(e.SerialNumber.Bytes())
			revoked[serial] = append(revoked[serial], issuer)
		}
		if der = der[len(list.Raw):]; len(bytes.TrimSpace(der)) == 0 {
			return revoked, nil
		}
	}
}

func checkSignature(list *x509.RevocationList, cas []*x509.Certificate) (err error) {
	for _, ca := range cas {
		otherKey := len(list.AuthorityKeyId) > 0 && !bytes.Equal(list.AuthorityKeyId, ca.SubjectKeyId)
		if otherKey || !bytes.Equal(ca.RawSubject, list.RawIssuer) {
			continue
		}
		// CheckSignatureFrom would also demand a key usage that many CAs lack.
		bad := ca.CheckSignature(list.SignatureAlgorithm, list.RawTBSRevocationList, list.Signature)
		if _, weak := errors.AsType[x509.InsecureAlgorithmError](bad); bad == nil || weak {
			return nil
		}
		err = fmt.Errorf("invalid signature of the CRL of %q: %w", list.Issuer, bad)
	}
	return err
}

// ReadCAs returns the text of a CA file, or that of all files named *.crt in a directory. Kubernetes can mount
// several Secrets into one directory, but cannot join them into one file.
func ReadCAs(path string) ([]byte, error) {
	if info, err := os.Stat(path); err != nil || !info.IsDir() {
		return textfile.Read(path)
	}
	files, err := os.ReadDir(path)
	if err != nil {
		return nil, err
	}
	var texts [][]byte
	for _, file := range files {
		if filepath.Ext(file.Name()) != ".crt" {
			continue
		}
		text, err := textfile.Read(filepath.Join(path, file.Name()))
		if err != nil {
			return nil, err
		}
		texts = append(texts, text)
	}
	return bytes.Join(texts, []byte("\n")), nil
}

// authorities is a parsed CA file.
type authorities struct {
	raw   []byte // the result of ReadCAs
	certs []*x509.Certificate
	pool  *x509.CertPool
}

func parseAuthorities(raw []byte) (*authorities, error) {
	certs, err := ParseCertificates(raw)
	if err != nil {
		return nil, err
	}
	a := &authorities{raw: raw, certs: certs, pool: x509.NewCertPool()}
	for _, c := range certs {
		a.pool.AddCert(c)
	}
	return a, nil
}

// has reports whether c is in the file, or a renewal of it with the same name and key.
func (a *authorities) has(c *x509.Certificate) bool {
	return slices.ContainsFunc(a.certs, func(ca *x509.Certificate) bool {
		return bytes.Equal(ca.RawSubject, c.RawSubject) &&
			bytes.Equal(ca.RawSubjectPublicKeyInfo, c.RawSubjectPublicKeyInfo)
	})
}

// verify checks a certificate, which is followed by its intermediates.
func (a *authorities) verify(chain []*x509.Certificate) error {
	o := x509.VerifyOptions{Roots: a.pool, Intermediates: x509.NewCertPool(), KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}}
	for _, c := range chain[1:] {
		o.Intermediates.AddCert(c)
	}
	_, err := chain[0].Verify(o)
	return err
}

// revocations is a parsed CRL file.
type revocations struct {
	text    []byte
	issuers map[string][]string // by serial number
}

// find returns a revoked certificate of a credential, or nil. As in etcd, a presented certificate is revoked if any
// CA lists its serial number. An intermediate from the CA file is revoked only by its own issuer, and a root never:
// CAs that number sequentially give their first certificate the same serial number as their own.
func (r *revocations) find(c credential) *x509.Certificate {
	for _, cert := range c.certs {
		if len(r.issuers[string(cert.SerialNumber.Bytes())]) > 0 {
			return cert
		}
	}
	for _, cert := range slices.Concat(c.chains...) {
		root := bytes.Equal(cert.RawIssuer, cert.RawSubject)
		if !root && slices.Contains(r.issuers[string(cert.SerialNumber.Bytes())], string(cert.RawIssuer)) {
			return cert
		}
	}
	return nil
}

package node

import (
	"bytes"
	"crypto/x509"
	"os"

	"github.com/pontoon-kv/pontoon/internal/tlsserve"
	tlsinfo "go.etcd.io/etcd/client/pkg/v3/transport"
)

// checkTLSFiles checks the files by which certificates are judged. Without this check a node would begin to
// serve, and refuse every client. prefix is that of the flags.
func checkTLSFiles(prefix string, info *tlsinfo.TLSInfo) error {
	var cas []*x509.Certificate
	if info.TrustedCAFile != "" {
		flag := prefix + "trusted-ca-file"
		text, err := os.ReadFile(info.TrustedCAFile)
		if err != nil {
			return invalid(flag, "%v", err).fix("check that the file exists and is readable")
		}
		if !x509.NewCertPool().AppendCertsFromPEM(text) {
			return invalid(flag, "%s has no certificate", info.TrustedCAFile).
				fix("use a file with the CA certificates in PEM format")
		}
		if cas, err = tlsserve.ParseCertificates(text); err != nil {
			return invalid(flag, "%s: %v", info.TrustedCAFile, err).fix("repair or remove that certificate")
		}
	}
	if info.CRLFile != "" {
		flag := prefix + "client-crl-file"
		if prefix != "" {
			flag = prefix + "crl-file"
		}
		text, err := os.ReadFile(info.CRLFile)
		if err != nil {
			return invalid(flag, "%v", err).fix("check that the file exists and is readable")
		}
		if bytes.HasPrefix(text, []byte("-----BEGIN")) {
			return invalid(flag, "%s is in PEM", info.CRLFile).
				fix("convert it: openssl crl -in %s -outform DER -out FILE", info.CRLFile)
		}
		if _, err := tlsserve.ParseCRLs(text, cas); err != nil {
			return invalid(
				flag, "%s: %v", info.CRLFile, err,
			).fix("use a version 2 CRL in DER format; openssl ca writes version 2 if its configuration sets crlnumber")
		}
	}
	return nil
}

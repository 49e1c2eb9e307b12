package nodetls

import (
	"bytes"
	"crypto/x509"
	"os"

	"github.com/pontoon-kv/pontoon/internal/peer/tlsserve"
	"github.com/pontoon-kv/pontoon/internal/text/flagerr"
	"github.com/pontoon-kv/pontoon/internal/text/textfile"
	tlsinfo "go.etcd.io/etcd/client/pkg/v3/transport"
)

// CheckFiles checks the files by which certificates are judged. Without this check a node would begin to
// serve, and refuse every client. prefix is that of the flags.
func CheckFiles(prefix string, info *tlsinfo.TLSInfo) error {
	var cas []*x509.Certificate
	if info.TrustedCAFile != "" {
		flag := prefix + "trusted-ca-file"
		text, err := tlsserve.ReadCAs(info.TrustedCAFile)
		if err != nil {
			return flagerr.Invalid(flag, "%v", err).Fix("check that the file exists and is readable")
		}
		if cas, err = tlsserve.ParseCertificates(text); err != nil {
			return flagerr.Invalid(flag, "%s: %v", info.TrustedCAFile, err).Fix("use a file with intact CA certificates in PEM format")
		}
	}
	if info.CRLFile != "" {
		flag := prefix + "client-crl-file"
		if prefix != "" {
			flag = prefix + "crl-file"
		}
		text, err := os.ReadFile(info.CRLFile)
		if err != nil {
			return flagerr.Invalid(flag, "%v", err).Fix("check that the file exists and is readable")
		}
		if bytes.HasPrefix(textfile.Decode(text), []byte("-----BEGIN")) {
			return flagerr.Invalid(flag, "%s is in PEM", info.CRLFile).
				Fix("convert it: openssl crl -in %s -outform DER -out FILE", info.CRLFile)
		}
		if _, err := tlsserve.ParseCRLs(text, cas); err != nil {
			return flagerr.Invalid(
				flag, "%s: %v", info.CRLFile, err,
			).Fix("use a version 2 CRL in DER format; openssl ca writes version 2 if its configuration sets crlnumber")
		}
	}
	return nil
}

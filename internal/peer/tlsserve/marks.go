package tlsserve

import (
	"crypto/x509"
	"encoding/pem"

	"github.com/pontoon-kv/pontoon/internal/text/textfile"
)

// MarkedCAs returns the subjects of the CAs that a byte-order mark hides in the raw content of a file. etcd skips such a
// CA without an error, so the operator may not know that the file lists it.
func MarkedCAs(raw []byte) (subjects []string) {
	seen := map[string]bool{}
	for block, rest := pem.Decode(raw); block != nil; block, rest = pem.Decode(rest) {
		seen[string(block.Bytes)] = true
	}
	text := textfile.Decode(raw)
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if seen[string(block.Bytes)] {
			continue
		}
		seen[string(block.Bytes)] = true
		if cert, err := x509.ParseCertificate(block.Bytes); err == nil {
			subjects = append(subjects, cert.Subject.String())
		}
	}
	return subjects
}

// MarkedCAsWarning says what to do about the result of MarkedCAs.
const MarkedCAsWarning = "trusting CAs that etcd ignores because of a byte-order mark; " +
	"remove them from the file, or save it as UTF-8 without marks to keep them"

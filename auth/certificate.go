package auth

import "crypto/x509"

// CertIdentity says which part of a client's certificate names its user.
type CertIdentity string

const (
	// CommonName is the subject's common name, as in etcd.
	CommonName CertIdentity = "cn"
	// URI is the certificate's only URI SAN, such as a SPIFFE ID.
	URI CertIdentity = "uri"
)

// UserOf returns the user that a certificate names, or "" if it names none. With URI, the common name is never a
// fallback: issuers of SPIFFE IDs may let the requester choose it.
func (part CertIdentity) UserOf(cert *x509.Certificate) string {
	switch {
	case part != URI:
		return cert.Subject.CommonName
	case len(cert.URIs) == 1:
		return cert.URIs[0].String()
	}
	return ""
}

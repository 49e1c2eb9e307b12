package nodetls

import (
	"crypto/x509"
	"fmt"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/peer/tlsserve"
	"github.com/pontoon-kv/pontoon/internal/sys/listener"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Side checks the files of the client or the peer port. Open connections outlive their certificates, so trouble
// would otherwise show only at the next restart or network outage, and then on all nodes at once.
type Side struct {
	peer   bool
	pairs  [][2]string // certificate and key files
	caFile string
	trust  *tlsserve.Trust
	// unverified is set for automatic certificates, whose dates nobody checks.
	unverified bool
	// issued has the certificate files that once had their issuer in caFile. For others, peers must use another CA file.
	issued map[string]bool
}

// Sides returns the ports that use TLS.
func (ts *Trusts) Sides() (out []*Side) {
	c := ts.cfg
	if t := c.ClientTLS; ts.Client != nil {
		out = append(out, &Side{
			pairs: [][2]string{{t.CertFile, t.KeyFile}}, caFile: t.TrustedCAFile, trust: ts.Client,
			unverified: c.ClientAutoTLS,
		})
	}
	if t := c.PeerTLS; ts.Peer != nil && slices.ContainsFunc(c.ListenPeerURLs, listener.Secure) {
		out = append(out, &Side{
			peer: true, pairs: slices.Compact([][2]string{{t.CertFile, t.KeyFile}, {t.ClientCertFile, t.ClientKeyFile}}),
			caFile: t.TrustedCAFile, trust: ts.Peer, unverified: c.PeerAutoTLS && t.TrustedCAFile == "", issued: map[string]bool{},
		})
	}
	return out
}

func (s *Side) name() string {
	if s.peer {
		return "peer"
	}
	return "client"
}

// Problems returns what is wrong with the files at a given time.
func (s *Side) Problems(now time.Time) (out []*pontoonpb.Problem) {
	invalid := func(inForce bool, format string, args ...any) {
		out = append(out, s.blocking(problem.TLSFileInvalid.New(fmt.Sprintf(format, args...)), inForce))
	}
	if err := s.trust.FileError(); err != nil {
		invalid(false, "the previous %s CAs or CRL are still in force: %v", s.name(), err)
	}
	cas := s.trust.CAs()
	needed := cas // at least one of these must be valid
	for _, pair := range s.pairs {
		file := pair[0]
		if file == "" {
			continue
		}
		chain, err := loadChain(file, pair[1])
		if err != nil {
			invalid(true, "failed to load the %s certificate %s: %v", s.name(), file, err)
			continue
		}
		out = append(out, s.expiry("certificate "+file, chain, !s.unverified, now)...)
		if own := issuers(chain, cas); s.peer && len(own) > 0 {
			needed, s.issued[file] = own, true
		} else if s.issued[file] {
			invalid(true, "the issuer of the peer certificate %s is not in %s", file, s.caFile)
		}
	}
	if slices.ContainsFunc(needed, func(ca *x509.Certificate) bool { return validAt(ca, now) }) {
		return append(out, s.expiry("CA in "+s.caFile, cas, false, now)...)
	}
	return append(out, s.expiry("CA in "+s.caFile, needed, true, now)...)
}

// blocking marks a problem that would keep the node from restarting. If it is in force, new connections fail already.
func (s *Side) blocking(p *pontoonpb.Problem, inForce bool) *pontoonpb.Problem {
	p.BlocksRestart = true
	p.BlocksPeers = inForce && s.peer
	p.Severe = inForce && !s.peer
	return p
}

// expiry reports the worst of some certificates. One that is invalid is only a warning, unless it is essential.
func (s *Side) expiry(what string, certs []*x509.Certificate, essential bool, now time.Time) []*pontoonpb.Problem {
	if len(certs) == 0 {
		return nil
	}
	worst := slices.MinFunc(certs, byExpiry)
	invalid := slices.IndexFunc(certs, func(c *x509.Certificate) bool { return !validAt(c, now) })
	fails := essential && invalid >= 0
	if fails {
		worst = certs[invalid]
	}
	fault := certificateFault(worst, now)
	if fault == nil {
		return nil
	}
	p := problem.CertificateExpiring.New(fmt.Sprintf("%s %s (%s) %v", s.name(), what, worst.Subject, fault))
	if fails {
		p = s.blocking(problem.CertificateExpired.New(p.Text+", so new connections fail"), true)
	}
	if now.Before(worst.NotBefore) {
		p.Remedy = problem.CertificateEarly.Remedy
	}
	return []*pontoonpb.Problem{p}
}

func validAt(c *x509.Certificate, t time.Time) bool {
	return !t.Before(c.NotBefore) && !t.After(c.NotAfter)
}

func loadChain(certFile, keyFile string) ([]*x509.Certificate, error) {
	pair, err := tlsserve.LoadKeyPair(certFile, keyFile)
	if err != nil {
		return nil, err
	}
	return x509.ParseCertificates(slices.Concat(pair.Certificate...))
}

// issuers returns the CAs that a chain leads to, whatever their dates.
func issuers(chain, cas []*x509.Certificate) []*x509.Certificate {
	return slices.DeleteFunc(slices.Clone(cas), func(ca *x509.Certificate) bool {
		return !slices.ContainsFunc(chain, func(c *x509.Certificate) bool {
			return c.Equal(ca) || slices.Equal(c.RawIssuer, ca.RawSubject) && c.CheckSignatureFrom(ca) == nil
		})
	})
}

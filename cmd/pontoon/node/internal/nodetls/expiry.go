package nodetls

import (
	"context"
	"crypto/x509"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/peer/tlsserve"
	"github.com/pontoon-kv/pontoon/internal/text/textfile"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
)

// An expired certificate stops a whole cluster at once. The logs then only say that the other side has ended
// a handshake. So each node checks its own certificates, and warns before they expire.
const (
	// certificateEvery is how often the files are checked. certificateWarnEvery is how often a
	// warning is logged again.
	certificateEvery     = 2 * time.Second
	certificateWarnEvery = 12 * time.Hour
	// certificateNotice is how long before its expiry a certificate should be renewed. For a certificate with
	// a short lifetime it is the last fifth of that lifetime.
	certificateNotice = 21 * 24 * time.Hour
)

// Run keeps the CA and CRL files in force, and warns of certificates that other nodes and clients
// reject now or will reject soon.
func (ts *Trusts) Run(ctx context.Context, board *problem.Board) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for _, t := range []*tlsserve.Trust{ts.Client, ts.Peer} {
		if t != nil {
			wg.Go(func() { t.Run(ctx) })
		}
	}
	files := []string{
		ts.cfg.ClientTLS.CertFile, ts.cfg.ClientTLS.ClientCertFile, ts.cfg.ClientTLS.TrustedCAFile,
		ts.cfg.PeerTLS.CertFile, ts.cfg.PeerTLS.ClientCertFile, ts.cfg.PeerTLS.TrustedCAFile,
	}
	slices.Sort(files)
	files = slices.DeleteFunc(slices.Compact(files), func(f string) bool { return f == "" })
	if len(files) == 0 {
		return
	}
	warned, sides := time.Time{}, ts.Sides()
	for {
		now := time.Now()
		for _, s := range sides {
			board.Set(s.name()+" TLS", s.Problems(now)...)
		}
		warn := now.Sub(warned) >= certificateWarnEvery
		for _, f := range files {
			c, err := ts.FirstToExpire(f)
			ts.metrics.set(f, c, now)
			subject := ""
			if err == nil {
				subject, err = c.Subject.String(), certificateFault(c, now)
			}
			if err != nil && warn {
				ts.log.Warn("certificate needs renewal; the new file is loaded without a restart",
					zap.String("file", f), zap.String("subject", subject), zap.Error(err))
			}
		}
		if warn {
			warned = now
		}
		if !clock.Sleep(ctx, certificateEvery) {
			return
		}
	}
}

// certificateMetrics have a label with the name of the file. A node has few.
type certificateMetrics struct{ expires, lifetime *prometheus.GaugeVec }

func newCertificateMetrics(reg prometheus.Registerer) certificateMetrics {
	gauge := func(name, help string) *prometheus.GaugeVec {
		g := prometheus.NewGaugeVec(prometheus.GaugeOpts{
			Namespace: "pontoon", Subsystem: "certificate", Name: name, Help: help,
		}, []string{"file"})
		reg.MustRegister(g)
		return g
	}
	return certificateMetrics{
		expires:  gauge("expires_seconds", "Time until the earliest expiry among the certificates in use from the file."),
		lifetime: gauge("lifetime_seconds", "Total validity period of the certificate."),
	}
}

// set sets the values of a file. Without a certificate there, both are 0, as if it had expired.
func (m certificateMetrics) set(file string, c *x509.Certificate, now time.Time) {
	var expires, lifetime time.Duration
	if c != nil {
		expires, lifetime = c.NotAfter.Sub(now), c.NotAfter.Sub(c.NotBefore)
	}
	m.expires.WithLabelValues(file).Set(expires.Seconds())
	m.lifetime.WithLabelValues(file).Set(lifetime.Seconds())
}

// FirstToExpire returns the certificate in use from a file that expires first. A CA file that has become
// corrupt is represented by its last good content, which is still in force.
func (ts *Trusts) FirstToExpire(file string) (*x509.Certificate, error) {
	var cas []*x509.Certificate
	if ts.Client != nil && file == ts.cfg.ClientTLS.TrustedCAFile {
		cas = ts.Client.CAs()
	}
	if ts.Peer != nil && file == ts.cfg.PeerTLS.TrustedCAFile {
		cas = slices.Concat(cas, ts.Peer.CAs())
	}
	if len(cas) > 0 {
		return slices.MinFunc(cas, byExpiry), nil
	}
	return readCertificate(file)
}

func byExpiry(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }

// readCertificate returns the certificate of a bundle or chain that expires first.
func readCertificate(file string) (*x509.Certificate, error) {
	text, err := textfile.Read(file)
	if err != nil {
		return nil, err
	}
	certs, err := tlsserve.ParseCertificates(text)
	if err != nil {
		return nil, err
	}
	return slices.MinFunc(certs, byExpiry), nil
}

// certificateFault returns why a certificate is refused now or will be soon. It returns nil if the
// certificate is good.
func certificateFault(c *x509.Certificate, now time.Time) error {
	notice := min(certificateNotice, c.NotAfter.Sub(c.NotBefore)/5)
	switch at := c.NotAfter.Format(time.RFC3339); {
	case now.Before(c.NotBefore):
		return fmt.Errorf("is not valid before %s", c.NotBefore.Format(time.RFC3339))
	case now.After(c.NotAfter):
		return fmt.Errorf("expired at %s", at)
	case now.After(c.NotAfter.Add(-notice)):
		return fmt.Errorf("expires at %s", at)
	}
	return nil
}

package tlsserve

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/text/textfile"
	"go.uber.org/zap"
)

// reloadEvery is how often established connections are checked against the files.
const reloadEvery = 5 * time.Second

// Trust enforces a CA file and a CRL file that may change. Every handshake rereads them, and Run closes established
// connections whose certificate was revoked or whose CA was removed. If a file becomes unreadable or corrupt, its
// last valid content still applies.
type Trust struct {
	caFile, crlFile string
	ownFiles        []string
	log             *zap.Logger

	cas     atomic.Pointer[authorities] // nil without a CA file
	revoked atomic.Pointer[revocations] // nil without a CRL file

	mu    sync.Mutex
	conns map[*rawConn]credential // guarded by mu
}

// credential is what the other side of a connection has presented.
type credential struct {
	certs  []*x509.Certificate
	chains [][]*x509.Certificate // none if it was not verified
}

// NewTrust loads the files. Either name may be empty. ownFiles are certificates of this node that others verify with
// the same CAs. A new CA file takes effect only once it accepts them.
func NewTrust(caFile, crlFile string, log *zap.Logger, ownFiles ...string) (*Trust, error) {
	t := &Trust{caFile: caFile, crlFile: crlFile, ownFiles: ownFiles, log: Limited(log), conns: map[*rawConn]credential{}}
	if err := t.reload(); err != nil {
		return nil, err
	}
	return t, nil
}

// CAs returns the current CA certificates.
func (t *Trust) CAs() []*x509.Certificate {
	if a := t.cas.Load(); a != nil {
		return a.certs
	}
	return nil
}

func (t *Trust) reload() error { return errors.Join(t.reloadCAs(), t.reloadCRL()) }

func (t *Trust) reloadCAs() error {
	if t.caFile == "" {
		return nil
	}
	old := t.cas.Load()
	raw, err := ReadCAs(t.caFile)
	if err != nil || old != nil && bytes.Equal(raw, old.raw) {
		return err
	}
	next, err := parseAuthorities(raw)
	if err != nil {
		return fmt.Errorf("invalid CA file %s: %w", t.caFile, err)
	}
	if old != nil {
		if err := t.checkOwn(old, next); err != nil {
			return err
		}
	}
	if !t.cas.CompareAndSwap(old, next) {
		return nil // a concurrent handshake has loaded it
	}
	if old != nil {
		t.log.Info("reloaded the CA file", zap.String("file", t.caFile), zap.Int("certificates", len(next.certs)))
	}
	return nil
}

// checkOwn returns an error if a change of CAs would lock this node out. All nodes usually get the same file, so
// enforcing it would close every connection in the cluster.
func (t *Trust) checkOwn(old, next *authorities) error {
	for _, file := range t.ownFiles {
		var chain []*x509.Certificate
		text, err := textfile.Read(file)
		if err == nil {
			chain, err = ParseCertificates(text)
		}
		if err != nil {
			return fmt.Errorf("failed to check %s against the new CA file %s: %w", file, t.caFile, err)
		}
		if err := next.verify(chain); err != nil && old.verify(chain) == nil {
			return fmt.Errorf("the new CA file %s rejects this node's certificate %s: %w; "+
				"list both the old and the new CA in it until all certificates are replaced", t.caFile, file, err)
		}
	}
	return nil
}

func (t *Trust) reloadCRL() error {
	if t.crlFile == "" {
		return nil
	}
	old := t.revoked.Load()
	text, err := os.ReadFile(t.crlFile)
	if err != nil || old != nil && bytes.Equal(text, old.text) {
		return err
	}
	serials, err := ParseCRLs(text, t.CAs())
	if err != nil {
		return fmt.Errorf("invalid CRL file %s: %w", t.crlFile, err)
	}
	if t.revoked.CompareAndSwap(old, &revocations{text, serials}) && old != nil {
		t.log.Info("reloaded the CRL file", zap.String("file", t.crlFile), zap.Int("revoked", len(serials)))
	}
	return nil
}

// FileError rereads the files, and returns why the content of one is not in force.
func (t *Trust) FileError() error { return t.reload() }

// Run enforces changes of the files on established connections until ctx ends.
func (t *Trust) Run(ctx context.Context) {
	if t.caFile == "" && t.crlFile == "" {
		return
	}
	const warnEvery = time.Minute
	var warned time.Time
	for clock.Sleep(ctx, reloadEvery) {
		if err := t.Enforce(); err != nil && time.Since(warned) >= warnEvery {
			warned = time.Now()
			t.log.Warn("failed to reload a TLS file; keeping its last valid content", zap.Error(err))
		}
	}
}

// Enforce reloads the files and closes the connections that they no longer allow. It does so also if it
// returns an error about one of the files.
func (t *Trust) Enforce() error {
	err := t.reload()
	t.mu.Lock()
	conns := maps.Clone(t.conns)
	t.mu.Unlock()
	for conn, c := range conns {
		if why := t.check(c); why != nil {
			t.log.Warn("closed a connection whose certificate is no longer trusted",
				zap.Stringer("remote-addr", conn.RemoteAddr()), zap.Error(why))
			_ = conn.Close() // close the raw connection: closing TLS could block on the other side
		}
	}
	return err
}

func (t *Trust) check(c credential) error {
	if r := t.revoked.Load(); r != nil {
		if cert := r.find(c); cert != nil {
			return fmt.Errorf("tls: certificate serial %x revoked", cert.SerialNumber)
		}
	}
	if a := t.cas.Load(); a != nil && len(c.chains) > 0 && !slices.ContainsFunc(slices.Concat(c.chains...), a.has) {
		return fmt.Errorf("tls: the CA of certificate serial %x is not in %s", c.certs[0].SerialNumber, t.caFile)
	}
	return nil
}

// Admit decides whether a verified certificate may connect from an address.
type Admit func(ctx context.Context, cert *x509.Certificate, from net.Addr) error

// Server returns a copy of base that enforces the files. Use it with Listen, or with Credentials on a listener from
// Tracked. admit may be nil.
func (t *Trust) Server(base *tls.Config, admit Admit) *tls.Config {
	out := base.Clone()
	out.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		c := base
		if base.GetConfigForClient != nil {
			if own, err := base.GetConfigForClient(hello); err != nil {
				return nil, err
			} else if own != nil {
				c = own
			}
		}
		raw, ok := hello.Conn.(*rawConn)
		if !ok {
			return nil, errors.New("tls: the listener does not track its connections")
		}
		c, pool := t.configure(hello.Context(), c, raw, admit)
		if c.NextProtos = nil; pool != nil { // the listener chooses the protocols
			c.ClientCAs = pool
		}
		return c, nil
	}
	return out
}

// Client prepares an outgoing connection. The handshake must use both results.
func (t *Trust) Client(base *tls.Config, conn net.Conn) (net.Conn, *tls.Config) {
	raw := &rawConn{Conn: conn}
	c, pool := t.configure(context.Background(), base, raw, nil)
	if pool != nil {
		c.RootCAs = pool
	}
	return raw, c
}

// configure returns the configuration for one connection, and the CAs in force. The checks are in
// VerifyConnection, the only hook that also runs when a session is resumed.
func (t *Trust) configure(
	ctx context.Context, base *tls.Config, raw *rawConn, admit Admit,
) (c *tls.Config, pool *x509.CertPool) {
	_ = t.reload() // Run reports failures
	if a := t.cas.Load(); a != nil {
		pool = a.pool
	}
	c = base.Clone()
	if allowed := base.VerifyPeerCertificate; allowed != nil {
		c.VerifyPeerCertificate = func(der [][]byte, chains [][]*x509.Certificate) error {
			err := allowed(der, chains)
			if err != nil && len(chains) > 0 {
				return &certificateError{chains[0][0], err}
			}
			return err
		}
	}
	c.VerifyConnection = func(s tls.ConnectionState) error {
		if base.VerifyConnection != nil {
			if err := base.VerifyConnection(s); err != nil {
				return err
			}
		}
		if len(s.PeerCertificates) == 0 {
			return nil
		}
		shown := credential{s.PeerCertificates, s.VerifiedChains}
		err := t.check(shown)
		if err == nil && admit != nil {
			err = admit(ctx, shown.certs[0], raw.RemoteAddr())
		}
		if err != nil {
			return &certificateError{shown.certs[0], err}
		}
		t.track(raw, shown)
		return nil
	}
	return c, pool
}

func (t *Trust) track(raw *rawConn, c credential) {
	t.mu.Lock()
	t.conns[raw] = c
	t.mu.Unlock()
	raw.onClose(func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		delete(t.conns, raw)
	})
}

// certificateError is the rejection of a certificate.
type certificateError struct {
	cert *x509.Certificate
	error
}

func (e *certificateError) Unwrap() error { return e.error }

// RejectedCertificate returns the certificate for which a handshake has failed, or nil.
func RejectedCertificate(err error) *x509.Certificate {
	if e, ok := errors.AsType[*certificateError](err); ok {
		return e.cert
	}
	if e, ok := errors.AsType[*tls.CertificateVerificationError](err); ok && len(e.UnverifiedCertificates) > 0 {
		return e.UnverifiedCertificates[0]
	}
	return nil
}

package tlsserve

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/text/textfile"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.uber.org/zap"
)

// ServerConfig replaces TLSInfo.ServerConfig, which reads the files itself, rejects a byte-order mark, and names no file
// in its errors.
func ServerConfig(info transport.TLSInfo) (*tls.Config, error) {
	cfg := &tls.Config{ServerName: info.ServerName, NextProtos: []string{"h2"}}
	if info.TrustedCAFile != "" || info.ClientCertAuth {
		cfg.ClientAuth = tls.RequireAndVerifyClientCert
	}
	err := configure(cfg, &info)
	if err == nil {
		cfg.ClientCAs, err = loadPool(info.TrustedCAFile)
	}
	return cfg, err
}

// ClientConfig replaces TLSInfo.ClientConfig, for the same reasons.
func ClientConfig(info transport.TLSInfo) (*tls.Config, error) {
	bare := info // only its own method knows whether info is self-signed
	bare.CertFile, bare.KeyFile, bare.TrustedCAFile, bare.EmptyCN = "", "", "", false
	cfg, err := bare.ClientConfig()
	if err == nil && !info.Empty() {
		err = configure(cfg, &info)
	}
	if err == nil {
		cfg.RootCAs, err = loadPool(info.TrustedCAFile)
	}
	return cfg, err
}

// configure sets what servers and clients with a certificate have in common.
func configure(cfg *tls.Config, info *transport.TLSInfo) (err error) {
	cfg.MinVersion, cfg.MaxVersion = cmp.Or(info.MinVersion, tls.VersionTLS12), info.MaxVersion
	if len(info.CipherSuites) > 0 {
		cfg.CipherSuites = info.CipherSuites
	}
	log := cmp.Or(info.Logger, zap.NewNop())
	server, err := reloader(info.CertFile, info.KeyFile, log)
	client := server
	if err == nil && info.ClientCertFile+info.ClientKeyFile != "" {
		client, err = reloader(info.ClientCertFile, info.ClientKeyFile, log)
	}
	if err != nil {
		return err
	}
	cfg.GetCertificate = func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return server() }
	cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return client() }
	return restrictNames(cfg, info)
}

// reloader checks a key pair, and returns a function that reads it for each handshake, so that renewals need no restart.
func reloader(certFile, keyFile string, log *zap.Logger) (func() (*tls.Certificate, error), error) {
	_, err := LoadKeyPair(certFile, keyFile)
	return func() (*tls.Certificate, error) {
		pair, err := LoadKeyPair(certFile, keyFile)
		if err != nil {
			log.Warn("failed to load the certificate", zap.Error(err))
		}
		return pair, err
	}, err
}

// LoadKeyPair reads a certificate and its private key.
func LoadKeyPair(certFile, keyFile string) (*tls.Certificate, error) {
	if certFile == "" || keyFile == "" {
		return nil, fmt.Errorf("expected both a certificate and a key file, but got only %q", certFile+keyFile)
	}
	cert, certErr := textfile.Read(certFile)
	key, keyErr := textfile.Read(keyFile)
	if err := cmp.Or(certErr, keyErr); err != nil {
		return nil, err
	}
	if _, err := ParseCertificates(cert); err != nil { // X509KeyPair would skip a damaged intermediate
		return nil, fmt.Errorf("invalid certificate %s: %w", certFile, err)
	}
	pair, err := tls.X509KeyPair(cert, key)
	if err != nil {
		return nil, fmt.Errorf("invalid certificate %s or key %s: %w", certFile, keyFile, err)
	}
	return &pair, nil
}

// loadPool reads a CA file. Without one it returns nil, which stands for the system's CAs.
func loadPool(file string) (*x509.CertPool, error) {
	if file == "" {
		return nil, nil
	}
	raw, err := ReadCAs(file)
	if err != nil {
		return nil, err
	}
	cas, err := parseAuthorities(raw)
	if err != nil {
		return nil, fmt.Errorf("invalid CA file %s: %w", file, err)
	}
	return cas.pool, nil
}

// restrictNames makes cfg accept only certificates with one of the allowed common names or host names, if there are any.
func restrictNames(cfg *tls.Config, info *transport.TLSInfo) error {
	with := func(list []string, one string) []string {
		if one == "" {
			return list
		}
		return append(slices.Clip(list), one)
	}
	names, hosts := with(info.AllowedCNs, info.AllowedCN), with(info.AllowedHostnames, info.AllowedHostname) //lint:ignore SA1019 embedders may set them
	switch {
	case len(names)+len(hosts) == 0:
		return nil
	case len(names) > 0 && len(hosts) > 0:
		return fmt.Errorf("allowed common names %q and allowed host names %q are mutually exclusive", names, hosts)
	}
	allowed := func(chain []*x509.Certificate) bool {
		return len(chain) > 0 && (slices.Contains(names, chain[0].Subject.CommonName) ||
			slices.ContainsFunc(hosts, func(host string) bool { return chain[0].VerifyHostname(host) == nil }))
	}
	cfg.VerifyPeerCertificate = func(_ [][]byte, chains [][]*x509.Certificate) error {
		if !slices.ContainsFunc(chains, allowed) {
			return errors.New("client certificate authentication failed")
		}
		return nil
	}
	return nil
}

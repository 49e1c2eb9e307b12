package cli

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"regexp"
	"strings"
	"sync"
	"time"
)

// tlsProbeTimeout limits the search for the cause of a failed connection.
const tlsProbeTimeout = time.Second

// hasPort tells a TCP address from others, such as the path of a Unix socket.
var hasPort = regexp.MustCompile(`:\d+/?$`)

// whyTLSFails returns the cause and the remedy if TLS keeps a command from an endpoint, or else nil. gRPC's own error
// will not do: in TLS 1.3 the server's alert follows the handshake, so gRPC often sees only a failed write.
func whyTLSFails(ctx context.Context, endpoints []string, cfg *tls.Config) error {
	ctx, cancel := context.WithTimeout(ctx, tlsProbeTimeout)
	defer cancel()
	causes := make([]string, len(endpoints))
	var probes sync.WaitGroup
	for i, endpoint := range endpoints {
		probes.Go(func() { causes[i] = probeTLS(ctx, endpoint, cfg) })
	}
	probes.Wait()
	for i, cause := range causes {
		if cause != "" {
			return fmt.Errorf("%s: %s", endpoints[i], cause)
		}
	}
	return nil
}

// probeTLS returns what is wrong with TLS at an endpoint, or "". It sends nothing but a handshake.
func probeTLS(ctx context.Context, endpoint string, cfg *tls.Config) string {
	address := strings.TrimPrefix(strings.TrimPrefix(endpoint, "http://"), "https://")
	if !hasPort.MatchString(address) {
		return ""
	}
	plain := strings.HasPrefix(endpoint, "http://") || cfg == nil && address == endpoint
	if plain {
		cfg = &tls.Config{InsecureSkipVerify: true} // any certificate shows that the port expects TLS
	}
	conn, err := (&tls.Dialer{Config: cfg}).DialContext(ctx, "tcp", strings.TrimSuffix(address, "/"))
	if err == nil {
		defer conn.Close()
		if plain {
			return "the node expects TLS: use https:// in --endpoints, and pass its CA with --cacert"
		}
		deadline, _ := ctx.Deadline()
		_ = conn.SetReadDeadline(deadline)
		_, err = conn.Read(make([]byte, 1))
	}
	alert, _ := errors.AsType[*net.OpError](err)
	switch {
	case plain:
		return ""
	case errors.As(err, new(tls.RecordHeaderError)):
		return "the node does not use TLS: use http:// in --endpoints"
	case errors.As(err, new(x509.HostnameError)):
		return fmt.Sprintf("%v: use an address in --endpoints that the node's certificate has", err)
	case errors.As(err, new(x509.CertificateInvalidError)):
		return fmt.Sprintf("%v: check the clock, or replace the node's --cert-file", err)
	case errors.As(err, new(*tls.CertificateVerificationError)):
		return fmt.Sprintf("%v: pass the CA that has signed the node's certificate with --cacert", err)
	case alert != nil && alert.Op == "remote error":
		return fmt.Sprintf("the node rejects the connection (%v): pass a client certificate that it trusts with --cert and --key", alert.Err)
	}
	return ""
}

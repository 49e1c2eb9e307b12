package tlsserve

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.uber.org/zap"
	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/unicode"
)

// selfSigned returns files for the host name "node", whose certificate is its own CA.
func selfSigned(t *testing.T) transport.TLSInfo {
	info, err := transport.SelfCert(zap.NewNop(), filepath.Join(t.TempDir(), "tls"), []string{"node:1"}, 1, x509.ExtKeyUsageClientAuth)
	if err != nil {
		t.Fatal(err)
	}
	return transport.TLSInfo{CertFile: info.CertFile, KeyFile: info.KeyFile, TrustedCAFile: info.CertFile, ServerName: "node"}
}

func handshake(info transport.TLSInfo) error {
	server, serverErr := ServerConfig(info)
	client, clientErr := ClientConfig(info)
	if err := errors.Join(serverErr, clientErr); err != nil {
		return err
	}
	a, b := net.Pipe()
	done := make(chan error)
	go func() {
		defer a.Close()
		done <- tls.Server(a, server).Handshake()
	}()
	conn := tls.Client(b, client)
	err := conn.Handshake()
	go conn.Read(make([]byte, 1)) // the server's session ticket or alert
	defer b.Close()
	return errors.Join(err, <-done)
}

func TestEncodings(t *testing.T) {
	for _, e := range []encoding.Encoding{
		unicode.UTF8, unicode.UTF8BOM, unicode.UTF16(unicode.LittleEndian, unicode.UseBOM), unicode.UTF16(unicode.BigEndian, unicode.UseBOM),
	} {
		info := selfSigned(t)
		for _, file := range []string{info.CertFile, info.KeyFile} {
			text, readErr := os.ReadFile(file)
			saved, err := e.NewEncoder().String(strings.ReplaceAll(string(text), "\n", "\r\n"))
			if err = errors.Join(readErr, err, os.WriteFile(file, []byte(saved), 0o600)); err != nil {
				t.Fatal(err)
			}
		}
		_, err := NewTrust(info.TrustedCAFile, "", zap.NewNop())
		if err = errors.Join(err, handshake(info)); err != nil {
			t.Errorf("%v: %v", e, err)
		}
	}
}

func TestErrorsNameTheFile(t *testing.T) {
	good := selfSigned(t)
	for _, bad := range []string{os.DevNull, filepath.Join(t.TempDir(), "missing"), selfSigned(t).KeyFile} {
		cert, key, ca := good, good, good
		cert.CertFile, key.KeyFile, ca.TrustedCAFile = bad, bad, bad
		for _, info := range []transport.TLSInfo{cert, key, ca} {
			if err := handshake(info); err == nil || !strings.Contains(err.Error(), bad) {
				t.Errorf("%v: %v", info, err)
			}
		}
	}
}

// TestSameAsEtcd compares the configurations with those of etcd's TLSInfo.
func TestSameAsEtcd(t *testing.T) {
	good, other := selfSigned(t), selfSigned(t)
	chains := [][]*x509.Certificate{{{DNSNames: []string{"node"}}}}
	chains[0][0].Subject.CommonName = "name"
	describe := func(c *tls.Config, err error) []any {
		if err != nil {
			return nil
		}
		out := []any{
			c.MinVersion, c.MaxVersion, c.CipherSuites, c.ClientAuth, c.NextProtos, c.ServerName, c.InsecureSkipVerify,
			c.RootCAs == nil, c.ClientCAs == nil, c.VerifyPeerCertificate == nil || c.VerifyPeerCertificate(nil, chains) == nil,
		}
		if c.GetCertificate != nil {
			server, _ := c.GetCertificate(nil)
			client, _ := c.GetClientCertificate(nil)
			out = append(out, server.Certificate, client.Certificate)
		}
		return out
	}
	for i, change := range []func(*transport.TLSInfo){
		func(*transport.TLSInfo) {},
		func(i *transport.TLSInfo) { *i = transport.TLSInfo{InsecureSkipVerify: true} },
		func(i *transport.TLSInfo) { i.TrustedCAFile = "" },
		func(i *transport.TLSInfo) { i.TrustedCAFile, i.ClientCertAuth = "", true },
		func(i *transport.TLSInfo) { i.KeyFile = "" },
		func(i *transport.TLSInfo) { i.ClientCertFile = other.CertFile },
		func(i *transport.TLSInfo) { i.ClientCertFile, i.ClientKeyFile = other.CertFile, other.KeyFile },
		func(i *transport.TLSInfo) {
			i.MinVersion, i.MaxVersion, i.CipherSuites = tls.VersionTLS13, tls.VersionTLS13, []uint16{1}
		},
		func(i *transport.TLSInfo) { i.AllowedCNs = []string{"x", "name"} },
		func(i *transport.TLSInfo) { i.AllowedCNs = []string{"node"} },
		func(i *transport.TLSInfo) { i.AllowedHostnames = []string{"x", "node"} },
		func(i *transport.TLSInfo) { i.AllowedHostnames = []string{"name"} },
		func(i *transport.TLSInfo) { i.AllowedCNs, i.AllowedHostnames = []string{"name"}, []string{"node"} },
	} {
		info := good
		change(&info)
		got := [][]any{describe(ServerConfig(info)), describe(ClientConfig(info))}
		if want := [][]any{describe(info.ServerConfig()), describe(info.ClientConfig())}; !reflect.DeepEqual(got, want) {
			t.Errorf("case %d:\n got %v\nwant %v", i, got, want)
		}
	}
}

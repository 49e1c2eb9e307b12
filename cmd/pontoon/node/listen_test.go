package node

import (
	"errors"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	tlsinfo "go.etcd.io/etcd/client/pkg/v3/transport"
	"go.uber.org/zap"
	"golang.org/x/sys/unix"
)

// TestMissingCertificateIsFoundFirst: a missing certificate is reported before the node writes anything or
// takes part in the cluster.
func TestMissingCertificateIsFoundFirst(t *testing.T) {
	for flag, set := range map[string]func(c *Config){
		"cert-file": func(c *Config) {
			c.ListenClientURLs = []url.URL{{Scheme: "https", Host: "127.0.0.1:1"}}
			c.ClientTLS.CertFile, c.ClientTLS.KeyFile = "no.crt", "no.key"
		},
		"peer-cert-file": func(c *Config) {
			c.ListenPeerURLs = []url.URL{{Scheme: "https", Host: "127.0.0.1:1"}}
			c.PeerTLS.CertFile, c.PeerTLS.KeyFile = "no.crt", "no.key"
		},
	} {
		c := Default()
		c.DataDir = t.TempDir()
		set(&c)
		var ce *ConfigError
		if err := c.PrepareTLS(zap.NewNop()); !errors.As(err, &ce) || ce.Flag != flag {
			t.Errorf("--%s: %v", flag, err)
		}
		if left, err := os.ReadDir(c.DataDir); err != nil || len(left) > 0 {
			t.Errorf("--%s: %v was written, %v", flag, left, err)
		}
	}
}

// TestFilesThatJudgeCertificates: a node does not begin to serve with files by which it would refuse every
// client. The error names the flag of the file that is wrong.
func TestFilesThatJudgeCertificates(t *testing.T) {
	pem := func(kind string) string {
		return "-----BEGIN " + kind + "-----\nAAAA\n-----END " + kind +
			"-----\n"
	}
	for _, tc := range []struct{ flag, text, problem string }{
		{"trusted-ca-file", "", "no such file"},
		{"trusted-ca-file", pem("X509 CRL"), "has no certificate"},
		{"client-crl-file", "", "no such file"},
		{"client-crl-file", pem("X509 CRL"), "openssl crl"},
		{"client-crl-file", "x", "malformed"},
	} {
		c := Default()
		c.DataDir = t.TempDir()
		c.ListenClientURLs = []url.URL{{Scheme: "https", Host: "127.0.0.1:1"}}
		made, err := tlsinfo.SelfCert(zap.NewNop(), c.DataDir, []string{"127.0.0.1"}, 1)
		if err != nil {
			t.Fatal(err)
		}
		c.ClientTLS.CertFile, c.ClientTLS.KeyFile = made.CertFile, made.KeyFile
		file := filepath.Join(c.DataDir, "judge")
		if tc.text != "" {
			if err := os.WriteFile(file, []byte(tc.text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		if tc.flag == "trusted-ca-file" {
			c.ClientTLS.TrustedCAFile = file
		} else {
			c.ClientTLS.CRLFile = file
		}
		var ce *ConfigError
		err = c.PrepareTLS(zap.NewNop())
		if !errors.As(err, &ce) || ce.Flag != tc.flag || !strings.Contains(err.Error(), tc.problem) {
			t.Errorf("--%s with %q: %v", tc.flag, tc.text, err)
		}
	}
}

// TestSocketFiles: the socket file that a dead process has left is replaced. That of a process that is too
// busy to accept connections is not.
func TestSocketFiles(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("other systems refuse connections to a busy socket, as to a dead one")
	}
	file := filepath.Join(t.TempDir(), "s")
	open := func() error {
		ls, err := Listen("listen-client-urls", []url.URL{{Scheme: "unix", Path: file}}, GRPC{})
		CloseListeners(ls)
		return err
	}
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM, 0)
	if err == nil {
		err = errors.Join(unix.Bind(fd, &unix.SockaddrUnix{Name: file}), unix.Listen(fd, 0))
	}
	if err != nil {
		t.Fatal(err)
	}
	for err == nil {
		var c net.Conn
		if c, err = net.Dial("unix", file); err == nil {
			defer c.Close()
		}
	}
	if err := open(); err == nil || !strings.Contains(err.Error(), "in use") {
		t.Errorf("the address of a busy process: %v", err)
	}
	_ = unix.Close(fd)
	if err := open(); err != nil {
		t.Errorf("the address of a dead process: %v", err)
	}
}

package cli

import (
	"context"
	"crypto/tls"
	"encoding/pem"
	"io"
	"log"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/pflag"
)

// TestTLSErrorsNameTheFlag: each mistake is named every time, also by a command that logs in.
func TestTLSErrorsNameTheFlag(t *testing.T) {
	secure := httptest.NewUnstartedServer(nil)
	secure.EnableHTTP2 = true
	secure.TLS = &tls.Config{ClientAuth: tls.RequireAnyClientCert}
	secure.Config.ErrorLog = log.New(io.Discard, "", 0)
	secure.StartTLS()
	t.Cleanup(secure.Close)
	plain := httptest.NewServer(nil)
	t.Cleanup(plain.Close)
	ca := filepath.Join(t.TempDir(), "ca.crt")
	if err := os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: secure.Certificate().Raw}), 0o600); err != nil {
		t.Fatal(err)
	}
	address := secure.Listener.Addr().String()
	for want, flags := range map[string]string{
		"with --cert and --key":  "--endpoints=https://" + address + " --cacert=" + ca,
		"has signed the node's":  "--endpoints=https://" + address,
		"node's certificate has": "--endpoints=" + strings.Replace(address, "127.0.0.1", "localhost", 1) + " --cacert=" + ca,
		"the node expects TLS":   "--endpoints=" + address,
		"does not use TLS":       "--endpoints=" + plain.Listener.Addr().String() + " --cacert=" + ca,
	} {
		for _, login := range []string{"", " --user=root:pw"} {
			t.Run(want+login, func(t *testing.T) {
				t.Parallel()
				var o ConnOptions
				fs := pflag.NewFlagSet("", pflag.ContinueOnError)
				o.Register(fs)
				if err := fs.Parse(strings.Fields(flags + login + " --command-timeout=1s")); err != nil { // a handshake must fit on a busy machine
					t.Fatal(err)
				}
				err := o.WithConn(t.Context(), func(ctx context.Context, a *Conn) error { return a.LearnNames(ctx) })
				if err == nil || !strings.Contains(err.Error(), want) {
					t.Errorf("got %v", err)
				}
			})
		}
	}
}

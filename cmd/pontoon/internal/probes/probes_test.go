package probes

import (
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"testing"
	"time"
)

func listen(t *testing.T) *net.TCPListener {
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	return l
}

func TestProbes(t *testing.T) {
	certs := httptest.NewTLSServer(nil) // for its certificate, and a client that trusts it
	defer certs.Close()
	both, secure := listen(t), listen(t)
	defer Serve([]Port{{both, true, certs.TLS}, {secure, false, certs.TLS}}, "starting", 0)()
	for _, base := range []string{"http://" + both.Addr().String(), "https://" + both.Addr().String(), "https://" + secure.Addr().String()} {
		for path, want := range map[string]struct {
			code int
			body string
		}{
			"/livez": {200, "starting\n"}, "/readyz": {503, "starting\n"},
			"/health?exclude=NOSPACE&serializable=true": {200, `{"health":"true","reason":""}`},
			"/health":    {503, `{"health":"false","reason":"starting"}`},
			"/v3/kv/put": {503, `{"code":14,"message":"starting"}`},
		} {
			resp, err := certs.Client().Get(base + path)
			if err != nil {
				t.Fatal(err)
			}
			body, _ := io.ReadAll(resp.Body)
			if _ = resp.Body.Close(); resp.StatusCode != want.code || string(body) != want.body {
				t.Errorf("%s%s: %d %s, want %v", base, path, resp.StatusCode, body, want)
			}
		}
	}
	if resp, err := certs.Client().Get("http://" + secure.Addr().String() + "/livez"); err == nil {
		_ = resp.Body.Close()
		t.Error("a TLS port answers without TLS")
	}
}

// TestHandOver: a gRPC client is kept waiting, and the next server gets the listener in working order.
func TestHandOver(t *testing.T) {
	l := listen(t)
	stop := Serve([]Port{{Listener: l, Plain: true}}, "starting", 0)
	conn, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	_, _ = io.WriteString(conn, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
	_ = conn.SetReadDeadline(time.Now().Add(100 * time.Millisecond))
	if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("the connection of a gRPC client: %v", err)
	}
	stop()
	next := &httptest.Server{Listener: l, Config: &http.Server{Handler: http.NotFoundHandler()}}
	next.Start()
	defer next.Close()
	resp, err := next.Client().Get(next.URL)
	if err != nil {
		t.Fatal(err)
	}
	if _ = resp.Body.Close(); resp.StatusCode != http.StatusNotFound {
		t.Errorf("the next server: %d", resp.StatusCode)
	}
}

package kube

import (
	"encoding/pem"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"
)

// mount writes a service account's credentials, as the kubelet does.
func mount(t *testing.T, dir, token string, ca []byte) {
	for name, data := range map[string][]byte{"token": []byte(token), "ca.crt": pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: ca})} {
		if err := os.WriteFile(filepath.Join(dir, name), data, 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

func TestCredentialsAreReloaded(t *testing.T) {
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, "%q", r.Header.Get("Authorization"))
	}))
	defer server.Close()
	api := &API{namespace: "ns", dir: t.TempDir()}
	api.host, api.port, _ = net.SplitHostPort(server.Listener.Addr().String())
	for i, ca := range [][]byte{server.Certificate().Raw, nil, server.Certificate().Raw} {
		mount(t, api.dir, fmt.Sprint(i), ca)
		var got string
		if err := api.get(t.Context(), "services", &got); (got == fmt.Sprint("Bearer ", i)) != (ca != nil) {
			t.Errorf("request %d: got %q, %v", i, got, err)
		}
	}
}

package release

import (
	"crypto/sha256"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/testport"
)

// hosting is what a release is published to, on loopback: a real registry behind TLS and a password, and a fake of
// GitHub's release API.
type hosting struct {
	address    string
	env        []string // directs deploy/release here
	registry   string   // the registry's own address, without TLS or a password
	writes     atomic.Int64
	failCharts atomic.Bool

	mu      sync.Mutex
	release githubRelease
}

type githubRelease struct {
	Tag       string `json:"tag_name"`
	Body      string `json:"body"`
	Draft     bool   `json:"draft"`
	URL       string `json:"url"`
	UploadURL string `json:"upload_url"`

	checksums map[string][sha256.Size]byte // by file name
}

func startHosting(t *testing.T) *hosting {
	h, dir := &hosting{registry: testport.Addr(t)}, t.TempDir()
	config, ca := filepath.Join(dir, "registry.yaml"), filepath.Join(dir, "ca.pem")
	check(t, os.WriteFile(config, fmt.Appendf(nil, `version: 0.1
log: {level: error, accesslog: {disabled: true}}
storage: {filesystem: {rootdirectory: %q}}
http: {addr: %q, relativeurls: true}
`, dir, h.registry), 0o600))
	serve(t, "http://"+h.registry+"/v2/", "docker-registry", "serve", config)

	const releases = "/api/v3/repos/owner/pontoon/releases"
	mux := http.NewServeMux()
	mux.HandleFunc("/v2/", h.serveRegistry)
	mux.HandleFunc("GET "+releases, func(w http.ResponseWriter, _ *http.Request) { reply(w, []githubRelease{h.current()}) })
	mux.HandleFunc("POST "+releases, h.editRelease)
	mux.HandleFunc("PATCH /release", h.editRelease)
	mux.HandleFunc("POST /upload", h.upload)
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet && r.Method != http.MethodHead {
			h.writes.Add(1)
		}
		mux.ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)
	check(t, os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}), 0o600))

	h.address = server.Listener.Addr().String()
	h.release = githubRelease{URL: server.URL + "/release", UploadURL: server.URL + "/upload", checksums: map[string][sha256.Size]byte{}}
	h.env = []string{
		"HOME=" + dir, "SSL_CERT_FILE=" + ca, "REGISTRY_USER=user", "REGISTRY_PASSWORD=secret",
		"GH_HOST=" + h.address, "GH_REPO=" + h.address + "/owner/pontoon", "GH_CONFIG_DIR=" + dir,
		"GH_TOKEN=token", "GH_ENTERPRISE_TOKEN=token", "GH_NO_UPDATE_NOTIFIER=1",
		// A request for any other host fails at a closed port.
		"HTTPS_PROXY=http://" + testport.Addr(t), "NO_PROXY=127.0.0.1",
	}
	return h
}

func (h *hosting) serveRegistry(w http.ResponseWriter, r *http.Request) {
	switch user, password, _ := r.BasicAuth(); {
	case user != "user" || password != "secret":
		w.Header().Set("WWW-Authenticate", `Basic realm="registry"`)
		w.WriteHeader(http.StatusUnauthorized)
	case h.failCharts.Load() && r.URL.Path == "/v2/owner/charts/pontoon/blobs/uploads/":
		w.WriteHeader(http.StatusForbidden)
	default:
		httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: h.registry}).ServeHTTP(w, r)
	}
}

func (h *hosting) current() githubRelease {
	h.mu.Lock()
	defer h.mu.Unlock()
	release := h.release
	release.checksums = maps.Clone(release.checksums)
	return release
}

func (h *hosting) editRelease(w http.ResponseWriter, r *http.Request) {
	release := h.current()
	if err := json.NewDecoder(r.Body).Decode(&release); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	h.mu.Lock()
	h.release = release
	h.mu.Unlock()
	reply(w, release)
}

func (h *hosting) upload(w http.ResponseWriter, r *http.Request) {
	hash := sha256.New()
	if _, err := io.Copy(hash, r.Body); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	h.mu.Lock()
	h.release.checksums[r.URL.Query().Get("name")] = [sha256.Size]byte(hash.Sum(nil))
	h.mu.Unlock()
	reply(w, struct{}{})
}

func reply(w http.ResponseWriter, value any) {
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(value)
}

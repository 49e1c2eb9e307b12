package httpdiff

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/server/v3/embed"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/e2e/peers/embedded"
	"github.com/pontoon-kv/pontoon/e2e/peers/single"
)

// site is a web site whose pages may use both servers.
const site = "https://tool.example:8443"

// start returns the addresses of an etcd and of a node.
func start(t *testing.T) (etcd, pontoon string) {
	t.Helper()
	theirs := embedded.StartAny(t, func(c *embed.Config) { c.CORS = map[string]struct{}{site: {}} })
	ours := single.Start(t, func(c *node.Config) { c.Origins, c.BcryptCost = []string{site}, 4 })
	awaitHealth(t, ours.ClientAddr())
	return theirs, ours.ClientAddr()
}

// awaitHealth waits for the first elections of the ranges. A node already accepts requests before them.
func awaitHealth(t *testing.T, addr string) {
	t.Helper()
	for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		resp, err := http.Get("http://" + addr + "/health")
		if err != nil {
			t.Fatal(err)
		}
		if _ = resp.Body.Close(); resp.StatusCode == http.StatusOK {
			return
		}
	}
	t.Fatal("the node does not become healthy")
}

// request is one that curl could send. Its headers are written as "Name: value".
type request struct {
	method, path, body string
	headers            []string
	// Pontoon answers in another way, and docs/develop/differences-from-etcd.md says why. The test fails if that
	// is not true any more.
	differs bool
}

const (
	k  = `{"key":"YQ=="}`
	kv = `{"key":"YQ==","value":"MQ=="}`
)

var requests = []request{
	{method: "GET", path: "/health"},
	{method: "GET", path: "/health?serializable=true"},
	{method: "GET", path: "/health?exclude=NOSPACE&exclude=CORRUPT"},
	{method: "GET", path: "/health?exclude=NONSENSE"},
	{method: "HEAD", path: "/health"},
	{method: "POST", path: "/health"},
	{method: "GET", path: "/health/"},
	{method: "GET", path: "/livez"},
	{method: "GET", path: "/livez?verbose"},
	{method: "GET", path: "/livez?exclude=serializable_read&verbose"},
	{method: "GET", path: "/livez/serializable_read?verbose"},
	{method: "GET", path: "/livez/nonsense"},
	{method: "HEAD", path: "/livez"},
	{method: "GET", path: "/readyz"},
	{method: "GET", path: "/readyz?verbose", differs: true},
	{method: "GET", path: "/readyz?exclude=linearizable_read"},
	{method: "GET", path: "/readyz/data_corruption?verbose"},
	{method: "GET", path: "/readyz/linearizable_read?verbose"},
	{method: "GET", path: "/readyz/non_learner?verbose"},
	{method: "PUT", path: "/readyz"},
	{method: "GET", path: "/version"},
	{method: "HEAD", path: "/version"},
	{method: "DELETE", path: "/version"},
	{method: "GET", path: "/debug/vars"},
	{method: "POST", path: "/debug/vars"},
	{method: "GET", path: "/debug/pprof/"},
	{method: "GET", path: "/metrics"},
	{method: "POST", path: "/metrics"},
	{method: "GET", path: "/metrics", headers: []string{"Accept-Encoding: gzip"}},
	{method: "GET", path: "/metrics", headers: []string{"Accept: application/openmetrics-text"}},
	{method: "GET", path: "/"},
	{method: "GET", path: "/v2/keys/a"},
	{method: "GET", path: "/v3"},
	{method: "GET", path: "/v3/"},
	{method: "POST", path: "/v3/kv/nonsense", body: k},
	{method: "GET", path: "/v3/kv/range"},
	{method: "HEAD", path: "/v3/kv/range"},
	{method: "PUT", path: "/v3/kv/range", body: k},
	{method: "OPTIONS", path: "/v3/kv/range"},
	{method: "OPTIONS", path: "/health"},
	{method: "OPTIONS", path: "/v3/kv/range", headers: []string{
		"Origin: " + site, "Access-Control-Request-Method: POST",
	}},
	{method: "POST", path: "/v3/kv/put", body: kv},
	{method: "POST", path: "/v3/kv/put", body: kv, headers: []string{"Origin: " + site}},
	{method: "POST", path: "/v3/kv/put", body: kv, headers: []string{
		"Origin: https://other.example",
	}, differs: true},
	{method: "POST", path: "/v3/kv/put", body: kv, headers: []string{"Content-Type: text/plain"}},
	{method: "POST", path: "/v3/kv/put", body: kv, headers: []string{
		"Content-Type: application/x-www-form-urlencoded",
	}},
	{method: "POST", path: "/v3/kv/range", body: k, headers: []string{"Accept-Encoding: gzip"}},
	{method: "POST", path: "/v3/kv/range", body: k, headers: []string{"Accept: text/html"}},
	{method: "POST", path: "/v3/kv/range", body: k, headers: []string{"X-HTTP-Method-Override: GET"}},
	{method: "POST", path: "/v3/kv/range", body: k, headers: []string{"Grpc-Timeout: 1n"}},
	{method: "POST", path: "/v3/kv/range", body: k, headers: []string{"Grpc-Timeout: soon"}},
	{method: "POST", path: "/v3/kv/range?limit=1", body: k},
	{method: "POST", path: "/v3/kv/range/", body: k},
	{method: "POST", path: "/v3//kv/range", body: k},
	{method: "POST", path: "/v3/kv/range", body: `{"key":"YQ==","nonsense":1}`},
	{method: "POST", path: "/v3/kv/range", body: `{"key":"YQ==","sort_order":"NONSENSE"}`},
	{method: "POST", path: "/v3/kv/range", body: `{"key":"YQ==","sort_order":"descend"}`},
	{method: "POST", path: "/v3/kv/range", body: `{"key":"YQ==","sort_order":9}`},
	{method: "POST", path: "/v3/kv/range", body: `{"key":"YQ==","limit":"many"}`},
	{method: "POST", path: "/v3/kv/range", body: `{"key":"YQ==","limit":1.5}`},
	{method: "POST", path: "/v3/kv/range", body: `{"key":5}`},
	{method: "POST", path: "/v3/kv/range", body: `{"key":"YQ==","key":"Yg=="}`},
	{method: "POST", path: "/v3/kv/range", body: `{"key":"YQ=="`},
	{method: "POST", path: "/v3/kv/range", body: `{"key":"YQ=="} and more`},
	{method: "POST", path: "/v3/kv/range", body: `[]`},
	{method: "POST", path: "/v3/kv/range", body: ``},
	{method: "POST", path: "/v3/kv/range", body: "\xff"},
	{method: "POST", path: "/v3/kv/txn", body: `{"compare":[{"target":"NONSENSE","key":"YQ=="}]}`},
	{method: "POST", path: "/v3/maintenance/alarm", body: `{"action":"NONSENSE"}`},
	{method: "POST", path: "/v3/kv/put", body: `{"key":"YQ==","value":"` + strings.Repeat(
		"AAAA", 550_000,
	) + `"}`},
	{method: "POST", path: "/v3/kv/put", body: `{"key":"YQ==","value":"` + strings.Repeat(
		"AAAA", 750_000,
	) + `"}`},
	{method: "POST", path: "/v3/kv/put", body: `{"key":"YQ==","value":"` + strings.Repeat(
		"AAAA", 5_000_000,
	) + `"}`},
}

// TestHTTP sends the same requests to both servers.
func TestHTTP(t *testing.T) {
	etcd, pontoon := start(t)
	client := newClient(t)
	for _, r := range requests {
		want, got := r.send(t, client, etcd), r.send(t, client, pontoon)
		if embedded.PreviousBinary() != "" && r.method == "GET" && r.path == "/version" {
			r.differs = true
		}
		if same := want == got; same == r.differs {
			t.Errorf("%s %s %q %.200s (differs: %v)\netcd:    %s\nPontoon: %s", r.method, r.path, r.headers, r.body, r.differs, want, got)
		}
	}
}

func newClient(t *testing.T) *http.Client {
	client := &http.Client{
		Transport:     &http.Transport{DisableCompression: true},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		Timeout:       time.Minute,
	}
	t.Cleanup(client.CloseIdleConnections)
	return client
}

func (r *request) send(t *testing.T, client *http.Client, addr string) string {
	t.Helper()
	req, err := http.NewRequestWithContext(
		t.Context(), r.method, "http://"+addr+r.path, strings.NewReader(r.body),
	)
	if err != nil {
		t.Fatal(err)
	}
	for _, h := range r.headers {
		name, value, _ := strings.Cut(h, ": ")
		req.Header.Set(name, value)
	}
	resp, err := client.Do(req)
	if err != nil {
		return fmt.Sprintf("no answer: %v", err)
	}
	defer func() { _ = resp.Body.Close() }()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return fmt.Sprintf("broken answer: %v", err)
	}
	if resp.Header.Get("Content-Encoding") == "gzip" {
		z, err := gzip.NewReader(bytes.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		if body, err = io.ReadAll(z); err != nil {
			t.Fatal(err)
		}
	}
	return fmt.Sprintf("%s %s %s", resp.Status, headersOf(resp), normal(r.path, string(body)))
}

// ownHeaders are those that say nothing about the request.
var ownHeaders = []string{"Date", "Content-Length", "Vary"}

func headersOf(resp *http.Response) string {
	var out []string
	for name, values := range resp.Header {
		if !slices.Contains(ownHeaders, name) {
			out = append(out, fmt.Sprintf("%s=%q", name, values))
		}
	}
	slices.Sort(out)
	return strings.Join(out, " ")
}

// identity is what differs between any two clusters, or between two moments.
var identity = regexp.MustCompile(
	`"(cluster_id|member_id|raft_term|revision|create_revision|mod_revision|version)":\s*"\d+",?\s*`,
)

// normal returns what has to be the same of a body.
func normal(path, body string) string {
	switch {
	case strings.HasPrefix(path, "/metrics"), strings.HasPrefix(path, "/debug/vars"):
		if len(body) > 1000 {
			return "(many lines)"
		}
	case strings.Contains(path, "verbose"): // etcd runs the checks in any order
		lines := strings.Split(body, "\n")
		slices.Sort(lines)
		body = strings.Join(lines, "\n")
	}
	return identity.ReplaceAllString(embedded.WithoutRandomSpaces(body), "")
}

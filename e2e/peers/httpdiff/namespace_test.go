package httpdiff

import (
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/e2e/peers/embedded"
)

const everything = `"key":"AA==","range_end":"AA=="`

// tenantRequests would show a neighbor's keys and leases, or a prefix in a response.
var tenantRequests = []request{
	{method: "POST", path: "/v3/lease/grant", body: `{"ID":"7","TTL":600}`},
	{method: "POST", path: "/v3/lease/leases"},
	{method: "POST", path: "/v3/lease/timetolive", body: `{"ID":"5","keys":true}`},
	{method: "POST", path: "/v3/lease/revoke", body: `{"ID":"5"}`},
	{method: "POST", path: "/v3/kv/put", body: `{"key":"YQ==","lease":"5"}`},
	{method: "POST", path: "/v3/kv/put", body: `{"key":"YQ==","lease":"7","prev_kv":true}`},
	{method: "POST", path: "/v3/lock/lock", body: `{"name":"bA==","lease":"7"}`},
	{method: "POST", path: "/v3/election/leader", body: `{"name":"bA=="}`},
	{method: "POST", path: "/v3/kv/range", body: `{` + everything + `}`},
	{method: "POST", path: "/v3/kv/txn", body: `{"success":[{"request_txn":{"success":[{"request_range":{` + everything + `}}]}}]}`},
	{method: "POST", path: "/v3/kv/deleterange", body: `{` + everything + `,"prev_kv":true}`},
}

// TestNamespace compares a user of a whole etcd with one who has a namespace, and a neighbor who uses the same keys.
func TestNamespace(t *testing.T) {
	etcd, pontoon := start(t)
	theirs := embedded.Dial(t, etcd).AddTenants(t, map[string]string{"tenant": ""})
	ours := embedded.Dial(t, pontoon).AddTenants(t, map[string]string{"tenant": "/a/", "neighbor": "/b/"})
	client := newClient(t)
	send := func(r request, addr, token string) string {
		r.headers = append(slices.Clone(r.headers), "Authorization: "+token)
		return r.send(t, client, addr)
	}
	asNeighbor := func(path, body string) string {
		got := send(request{method: http.MethodPost, path: path, body: body}, pontoon, ours["neighbor"])
		if !strings.HasPrefix(got, "200") {
			t.Fatalf("%s: %s", path, got)
		}
		return got
	}
	asNeighbor("/v3/lease/grant", `{"ID":"5","TTL":600}`)
	asNeighbor("/v3/lock/lock", `{"name":"bA==","lease":"5"}`)
	asNeighbor("/v3/kv/put", `{"key":"YQ==","value":"Mg=="}`)
	before := asNeighbor("/v3/kv/range", `{`+everything+`}`)
	for _, r := range slices.Concat(requests, tenantRequests) {
		// Unlike etcd's user, a tenant may compact and defragment. kvdiff compares its compactions.
		maintains := strings.HasSuffix(r.path, "/compaction") || strings.HasSuffix(r.path, "/defragment")
		if r.differs || maintains || !strings.HasPrefix(r.path, "/v3") || len(r.body) > 3<<20 {
			continue
		}
		if want, got := send(r, etcd, theirs["tenant"]), send(r, pontoon, ours["tenant"]); got != want {
			t.Errorf("%s %s %q %.200s\netcd:    %s\nPontoon: %s", r.method, r.path, r.headers, r.body, want, got)
		}
	}
	compareDialogues(t, [2]string{etcd, pontoon}, [2]string{theirs["tenant"], ours["tenant"]})
	if after := asNeighbor("/v3/kv/range", `{`+everything+`}`); after != before {
		t.Errorf("the neighbor had\n%s\nand has\n%s", before, after)
	}
}

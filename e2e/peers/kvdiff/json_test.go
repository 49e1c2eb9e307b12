package kvdiff

import (
	"bufio"
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/e2e/peers/embedded"
)

// requestsInJSON go to both sides one after the other. YQ== is "a", and bQ== is "m", in another range.
var requestsInJSON = []struct{ path, body string }{
	{"/v3/kv/put", `{"key":"YQ==","value":"MQ=="}`},
	{"/v3/kv/put", `{"key":"bQ==","value":"MQ==","prevKv":true}`},
	{"/v3/kv/put", `{"value":"MQ=="}`},
	{"/v3/kv/put", `{"key":"%"}`},
	{"/v3/kv/put", `{"key":"YQ==","lease":"5"}`},
	{"/v3/kv/range", `{"key":"YQ==","range_end":"AA==","sort_order":"DESCEND","sort_target":"MOD"}`},
	{"/v3/kv/range", `{"key":"YQ==","sort_order":"NONSENSE"}`},
	{"/v3/kv/range", `{"key":"YQ==","revision":"99"}`},
	{"/v3beta/kv/range", `{"key":"YQ=="}`},
	{"/v3/kv/txn", `{"compare":[{"target":"VALUE","key":"YQ==","value":"MQ=="}],"success":[{"request_delete_range":{"key":"bQ=="}}]}`},
	{"/v3/kv/compaction", `{"revision":"2"}`},
	{"/v3/watch", `{"create_request":{"key":"YQ==","start_revision":"1"}}`},
	{"/v3/lease/grant", `{"ID":"7","TTL":100}`},
	{"/v3/lease/keepalive", `{"ID":"7"}`},
	{"/v3/lease/keepalive", `{"ID":"8"}`},
	{"/v3/lease/timetolive", `{"ID":"8"}`},
	{"/v3/lease/leases", ``},
	{"/v3/lease/revoke", `{"ID":"8"}`},
	{"/v3/lock/lock", `{"name":"bA==","lease":"7"}`},
	{"/v3/lock/lock", `{"name":"bA==","lease":"8"}`},
	{"/v3/election/leader", `{"name":"ZQ=="}`},
	{"/v3/election/campaign", `{"name":"ZQ==","value":"dg==","lease":"7"}`},
	{"/v3/election/observe", `{"name":"ZQ=="}`},
	{"/v3/election/resign", `{}`},
	{"/v3/cluster/member/promote", `{"ID":"5"}`},
	{"/v3/cluster/member/update", `{"ID":"5","peerURLs":["http://127.0.0.1:1"]}`},
	{"/v3/maintenance/alarm", `{}`},
	{"/v3/auth/status", `{}`},
	{"/v3/auth/authenticate", `{"name":"root","password":"x"}`},
	{"/v3/auth/user/delete", `{"name":"root"}`},
	{"/v3/nonsense", `{}`},
}

// identity is what differs between any two clusters.
var identity = regexp.MustCompile(`"(cluster_id|member_id|raft_term)":\s*"\d+",?\s*|"token":\s*"[^"]*"`)

// TestJSON compares what clients of HTTP get: codes, and the first line of the answer.
func TestJSON(t *testing.T) {
	t.Parallel()
	theirs := embedded.StartAny(t)
	ours := startNodes(t, clusterOptions{nodes: 1, splits: [][]byte{[]byte("f")}, maxTxnOps: 128, listen: true})[0].ClientAddr()
	for _, r := range requestsInJSON {
		if want, got := post(t, theirs, r.path, r.body), post(t, ours, r.path, r.body); got != want {
			t.Errorf("%s %s\netcd:    %s\nPontoon: %s", r.path, r.body, want, got)
		}
	}
}

func post(t *testing.T, addr, path, body string) string {
	t.Helper()
	answer, _ := postAs(t, addr, path, body, "", "")
	return answer
}

// postAs also sends a header, unless it has no name, and returns the token in the answer.
func postAs(t *testing.T, addr, path, body, header, value string) (answer, token string) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+addr+path, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Content-Type", "application/json")
	if header != "" {
		req.Header.Set(header, value)
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = resp.Body.Close() }() // some streams would never end
	line, _ := bufio.NewReader(resp.Body).ReadString('\n')
	if m := tokenInJSON.FindStringSubmatch(line); m != nil {
		token = m[1]
	}
	line = embedded.WithoutRandomSpaces(line)
	return fmt.Sprintln(resp.StatusCode, resp.Header.Get("Content-Type"), identity.ReplaceAllString(line, "")), token
}

var tokenInJSON = regexp.MustCompile(`"token":\s*"([^"]*)"`)

// requestsByUsers go to both sides one after the other, each with the token that a user got last. By is "" for a client
// without identity.
var requestsByUsers = []struct{ by, path, body string }{
	{"", "/v3/kv/put", `{"key":"bQ==","value":"MQ=="}`},
	{"", "/v3/auth/user/add", `{"name":"root","password":"r"}`},
	{"", "/v3/auth/user/add", `{"name":"alice","password":"a"}`},
	{"", "/v3/auth/user/add", `{"name":"alice","password":"a"}`},
	{"", "/v3/auth/role/add", `{"name":"root"}`},
	{"", "/v3/auth/role/add", `{"name":"r"}`},
	{"", "/v3/auth/role/grant", `{"name":"r","perm":{"permType":"READWRITE","key":"YQ==","range_end":"Yg=="}}`},
	{"", "/v3/auth/role/grant", `{"name":"r","perm":{"permType":"NONSENSE","key":"YQ=="}}`},
	{"", "/v3/auth/user/grant", `{"user":"alice","role":"r"}`},
	{"", "/v3/auth/authenticate", `{"name":"alice","password":"a"}`},
	{"", "/v3/auth/enable", `{}`},
	{"", "/v3/auth/user/grant", `{"user":"root","role":"root"}`},
	{"", "/v3/auth/enable", `{}`},
	{"", "/v3/auth/status", `{}`},
	{"", "/v3/kv/range", `{"key":"YQ=="}`},
	{"", "/v3/kv/range", `{}`},
	{"", "/v3/auth/authenticate", `{"name":"alice","password":"wrong"}`},
	{"alice", "/v3/auth/authenticate", `{"name":"alice","password":"a"}`},
	{"root", "/v3/auth/authenticate", `{"name":"root","password":"r"}`},
	{"alice", "/v3/kv/put", `{"key":"YQ==","value":"MQ=="}`},
	{"alice", "/v3/kv/put", `{"key":"bQ==","value":"MQ=="}`},
	{"alice", "/v3/kv/txn", `{"success":[{"request_delete_range":{"key":"bQ=="}}]}`},
	{"alice", "/v3/watch", `{"create_request":{"key":"YQ==","start_revision":"1"}}`},
	{"alice", "/v3/watch", `{"create_request":{"key":"bQ==","start_revision":"1"}}`},
	{"", "/v3/watch", `{"create_request":{"key":"YQ=="}}`},
	{"alice", "/v3/lease/grant", `{"ID":"7","TTL":100}`},
	{"root", "/v3/kv/put", `{"key":"bQ==","value":"MQ==","lease":"7"}`},
	{"alice", "/v3/lease/keepalive", `{"ID":"7"}`},
	{"alice", "/v3/lease/timetolive", `{"ID":"7","keys":true}`},
	{"", "/v3/lease/keepalive", `{"ID":"7"}`},
	{"alice", "/v3/lock/lock", `{"name":"bQ==","lease":"7"}`},
	{"", "/v3/lock/lock", `{"name":"YQ==","lease":"7"}`},
	{"", "/v3/lock/lock", `{"name":"YQ=="}`},
	{"alice", "/v3/maintenance/snapshot", `{}`},
	{"", "/v3/maintenance/snapshot", `{}`},
	{"alice", "/v3/auth/user/get", `{"name":"alice"}`},
	{"alice", "/v3/auth/user/get", `{"name":"root"}`},
	{"root", "/v3/auth/role/get", `{"role":"r"}`},
	{"root", "/v3/auth/role/get", `{"role":"root"}`},
	{"root", "/v3/auth/user/delete", `{"name":"root"}`},
	{"root", "/v3/auth/role/revoke", `{"role":"r","key":"YQ==","range_end":"Yg=="}`},
	{"alice", "/v3/kv/put", `{"key":"YQ==","value":"MQ=="}`},
	{"root", "/v3/auth/user/list", `{}`},
	{"root", "/v3/auth/disable", `{}`},
	{"alice", "/v3/kv/put", `{"key":"YQ==","value":"MQ=="}`},
}

// TestJSONWithAuth is TestJSON for users. Their tokens are in the headers that programs use, and once in one by which the
// gateway passes any metadata. Other metadata must not make a client another one.
func TestJSONWithAuth(t *testing.T) {
	t.Parallel()
	sides := [2]string{
		embedded.StartAny(t),
		startNodes(t, clusterOptions{nodes: 1, splits: [][]byte{[]byte("f")}, maxTxnOps: 128, listen: true})[0].ClientAddr(),
	}
	tokens := [2]map[string]string{{}, {}}
	for i, r := range requestsByUsers {
		if embedded.PreviousBinary() != "" && r.path == "/v3/auth/status" && r.by != "root" {
			continue // see embedded.FollowsCurrent
		}
		header := []string{"Authorization", "Grpc-Metadata-Token"}[i%2]
		var answers [2]string
		for k, addr := range sides {
			name, value := header, tokens[k][r.by]
			if value == "" {
				name, value = "Grpc-Metadata-Pontoon-Client-Bin", "AAAAAAAAAP9yb290" // root since revision 255
			}
			token := ""
			if answers[k], token = postAs(t, addr, r.path, r.body, name, value); token != "" {
				tokens[k][r.by] = token
			}
		}
		if answers[0] != answers[1] {
			t.Errorf("%s: %s %s\netcd:    %s\nPontoon: %s", r.by, r.path, r.body, answers[0], answers[1])
		}
	}
	if len(tokens[0]) != 2 {
		t.Errorf("%d users could log in", len(tokens[0]))
	}
}

package httpdiff

import (
	"errors"
	"net/http"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/gorilla/websocket"
)

// dialogues are what a client says over one WebSocket. After each message it reads as many as the number
// beside it.
var dialogues = []struct {
	path     string
	messages []string
	answers  []int
	goesOn   bool // the server waits for more
}{
	{"/v3/watch", []string{
		`{"create_request":{"key":"YQ==","start_revision":"1"}}`,
		`{"create_request":{"key":"Yg==","watch_id":"7"}}`,
		`{"cancel_request":{"watch_id":"7"}}`,
	}, []int{2, 1, 1}, true},
	{"/v3/lease/keepalive", []string{`{"ID":"5"}`, `{"ID":"6"}`}, []int{1, 1}, true},
	{"/v3/lease/keepalive", []string{`nonsense`}, []int{0}, false},
	{"/v3/lease/keepalive", []string{`{"ID":[]}`}, []int{0}, false},
	{"/v3/nonsense", []string{`{}`}, []int{1}, false},
}

// TestWebSocket: clients of WebSockets get the same messages from both servers.
func TestWebSocket(t *testing.T) {
	etcd, pontoon := start(t)
	for _, addr := range []string{etcd, pontoon} {
		put := request{method: "POST", path: "/v3/kv/put", body: kv}
		if got := put.send(t, http.DefaultClient, addr); !strings.HasPrefix(got, "200") {
			t.Fatal(got)
		}
	}
	compareDialogues(t, [2]string{etcd, pontoon}, [2]string{"token", "token"})
}

// compareDialogues takes the addresses and tokens of etcd and of Pontoon.
func compareDialogues(t *testing.T, addrs, tokens [2]string) {
	names := [2]string{"etcd", "Pontoon"}
	for i, d := range dialogues {
		var logs [2]string
		for k, addr := range addrs {
			h := http.Header{"Sec-WebSocket-Protocol": {"Bearer, " + tokens[k]}, "Origin": {site}}
			c, resp, err := websocket.DefaultDialer.DialContext(t.Context(), "ws://"+addr+d.path, h)
			if err != nil {
				t.Fatalf("%s at %s: %v", d.path, addr, err)
			}
			logs[k] = resp.Status + " " + resp.Header.Get("Sec-WebSocket-Protocol") + "\n"
			_ = c.SetReadDeadline(time.Now().Add(30 * time.Second))
			for m, message := range d.messages {
				if err := c.WriteMessage(websocket.TextMessage, []byte(message)); err != nil {
					t.Fatal(err)
				}
				for range d.answers[m] {
					_, answer, err := c.ReadMessage()
					if err != nil {
						t.Fatalf("%s at %s: after %s: %v\n%s", d.path, addr, message, err, logs[k])
					}
					logs[k] += normal("", string(answer)) + "\n"
				}
			}
			if !d.goesOn {
				for err == nil {
					var answer []byte
					if _, answer, err = c.ReadMessage(); err == nil {
						logs[k] += normal("", string(answer)) + "\n"
					}
				}
				closed := websocket.IsCloseError(err, websocket.CloseNormalClosure, websocket.CloseAbnormalClosure)
				// etcd may close the socket before it has read the client's message, which resets the connection.
				resetByEtcd := names[k] == "etcd" && errors.Is(err, syscall.ECONNRESET)
				if !closed && !resetByEtcd {
					t.Errorf("%s at %s does not end: %v", d.path, names[k], err)
				}
			}
			_ = c.Close()
		}
		if logs[0] != logs[1] {
			t.Errorf("dialogue %d, %s:\netcd:    %s\nPontoon: %s", i, d.path, logs[0], logs[1])
		}
	}
}

// TestOneRequest: a method that takes one request answers the first message. etcd waits for the end of the
// requests, which a WebSocket cannot express.
func TestOneRequest(t *testing.T) {
	etcd, pontoon := start(t)
	for addr, wait := range map[string]time.Duration{etcd: 3 * time.Second, pontoon: time.Minute} {
		c, _, err := websocket.DefaultDialer.DialContext(t.Context(), "ws://"+addr+"/v3/kv/range", nil)
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = c.Close() }()
		if err := c.WriteMessage(websocket.TextMessage, []byte(k)); err != nil {
			t.Fatal(err)
		}
		_ = c.SetReadDeadline(time.Now().Add(wait))
		if _, answer, err := c.ReadMessage(); (err == nil) != (addr == pontoon) {
			t.Errorf("%s: %s, %v (etcd is %s)", addr, answer, err, etcd)
		}
	}
}

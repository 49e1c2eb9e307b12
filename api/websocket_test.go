package api

import (
	"crypto/tls"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/gorilla/websocket"
)

// dialSocket opens a WebSocket to a path of the JSON API.
func dialSocket(t *testing.T, addr, path string, h http.Header) *websocket.Conn {
	t.Helper()
	if !strings.Contains(addr, "://") {
		addr = "ws://" + addr
	}
	d := websocket.Dialer{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}
	c, resp, err := d.DialContext(t.Context(), addr+path, h)
	if err != nil {
		t.Fatal(err)
	}
	if got := resp.Header.Get("Sec-WebSocket-Protocol"); (got == "Bearer") != (h != nil) {
		t.Errorf("%s: the server agrees to the protocol %q", path, got)
	}
	t.Cleanup(func() { _ = c.Close() })
	_ = c.SetReadDeadline(time.Now().Add(time.Minute))
	return c
}

func ask(t *testing.T, c *websocket.Conn, message, want string) {
	t.Helper()
	if err := c.WriteMessage(websocket.TextMessage, []byte(message)); err != nil {
		t.Fatal(err)
	}
	if _, got, err := c.ReadMessage(); err != nil || !strings.Contains(string(got), want) {
		t.Errorf("%s: %s, %v; want %s", message, got, err, want)
	}
}

// TestWebSocket: a method over a WebSocket gets the client's messages, and each answer is a message. The
// connection ends with the method.
func TestWebSocket(t *testing.T) {
	r := run(t)
	defer r.stop()
	c := dialSocket(t, r.addr, "/v3/kv/put", http.Header{"Sec-WebSocket-Protocol": {"Bearer, token"}})
	ask(t, c, `{"key":"YQ==","value":"`+strings.Repeat("MTIz", 100_000)+`"}`, `"revision":"2"`)
	if _, _, err := c.ReadMessage(); !websocket.IsCloseError(err, websocket.CloseNormalClosure) {
		t.Errorf("after the answer: %v", err)
	}
	for _, addr := range []string{r.both, "wss://" + r.both, "wss://" + r.tls} {
		c = dialSocket(t, addr, "/v3beta/kv/range", nil)
		ask(t, c, `{"key":"YQ=="}`, strings.Repeat("MTIz", 100_000))
	}
	c = dialSocket(t, r.addr, "/v3/kv/put", nil)
	ask(t, c, `{"key":"%"}`, `"code":3`)
}

// TestWebSocketOfOtherSites: pages of other web sites cannot open WebSockets. Browsers send these requests
// without a question before, and they are GETs.
func TestWebSocketOfOtherSites(t *testing.T) {
	r := run(t)
	defer r.stop()
	for origin, want := range map[string]int{
		"": 101, "http://" + r.addr: 101, "https://tool.example": 101,
		"https://other.example": 403, "null": 403,
	} {
		h := http.Header{}
		if origin != "" {
			h.Set("Origin", origin)
		}
		c, resp, err := websocket.DefaultDialer.DialContext(t.Context(), "ws://"+r.addr+"/v3/kv/put", h)
		if resp == nil {
			t.Fatal(err)
		}
		if err == nil {
			_ = c.Close()
		}
		if resp.StatusCode != want {
			t.Errorf("from %q: %s, want %d", origin, resp.Status, want)
		}
	}
}

// TestWebSocketsEnd: a server that is closed ends its WebSockets, also those of clients that send nothing.
func TestWebSocketsEnd(t *testing.T) {
	r := run(t)
	idle := dialSocket(t, r.addr, "/v3/kv/put", nil)
	ended := make(chan error, 1)
	go func() {
		if _, last, err := idle.ReadMessage(); !isUnavailable(string(last)) {
			t.Errorf("the last message is %s, %v; want an error that clients retry", last, err)
		}
		_, _, err := idle.ReadMessage()
		ended <- err
	}()
	r.stop()
	if err := <-ended; !websocket.IsCloseError(err, websocket.CloseGoingAway) {
		t.Errorf("the client of an idle connection gets %v", err)
	}
}

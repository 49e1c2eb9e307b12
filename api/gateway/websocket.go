package gateway

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gorilla/websocket"
)

// Browsers cannot stream an HTTP request while they read its response. So etcd also serves the JSON API over
// WebSockets: each message from the client is a request, and each line of the response is a message.

// socketEnd is how long to wait for the client's close frame. Until it arrives, the client may not have read the last
// message.
const socketEnd = time.Second

const stoppingText = "the node is shutting down"

// upgrader accepts any origin, because GuardOrigins has already rejected foreign ones.
var upgrader = websocket.Upgrader{CheckOrigin: func(*http.Request) bool { return true }}

// WebSockets wraps the JSON API h so that it also accepts WebSockets. They are closed when shutdown is canceled, but
// a unary request in flight gets grace to finish. net/http does not wait for hijacked connections, so track is called
// for each socket, and may reject it.
func WebSockets(shutdown context.Context, grace time.Duration, h http.Handler, track func() (done func(), ok bool)) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !websocket.IsWebSocketUpgrade(r) {
			h.ServeHTTP(w, r)
			return
		}
		done, ok := track()
		if !ok {
			Unavailable(w, r, stoppingText)
			return
		}
		defer done()
		var agreed http.Header
		if strings.HasPrefix(r.Header.Get("Sec-WebSocket-Protocol"), "Bearer") {
			agreed = http.Header{"Sec-WebSocket-Protocol": {"Bearer"}}
		}
		conn, err := upgrader.Upgrade(w, r, agreed)
		if err != nil {
			return // Upgrade has sent the error to the client
		}
		serveSocket(shutdown, grace, conn, r, h)
	})
}

// serveSocket serves all the messages of a WebSocket as the body of one HTTP request.
func serveSocket(shutdown context.Context, grace time.Duration, conn *websocket.Conn, r *http.Request, h http.Handler) {
	ctx, cancel := context.WithCancel(r.Context())
	body, messages := io.Pipe()
	// A unary method must not run without its request, so it gets an error. A stream simply ends.
	all, cut := isStream(r.URL.Path), io.ErrUnexpectedEOF
	if all {
		cut = io.EOF
	}
	read, answered := make(chan struct{}), make(chan struct{})
	answer := &socketResponse{conn: conn, header: http.Header{}}
	var asked atomic.Bool
	go func() {
		defer close(read)
		defer cancel() // nothing else says that the client is gone
		passMessages(conn, messages, all, &asked)
		_ = messages.CloseWithError(cut)
	}()
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() {
		select {
		case <-answered:
			return
		case <-shutdown.Done():
		}
		if !all && asked.Load() {
			select {
			case <-answered:
				return
			case <-time.After(grace):
			}
		}
		answer.muted.Store(true)
		cancel()
		_ = messages.CloseWithError(cut)
		select {
		case <-answered:
		case <-time.After(socketEnd): // the client has stopped reading
			_ = conn.Close()
		}
	})
	h.ServeHTTP(answer, socketRequest(ctx, r, body))
	_ = answer.end()
	if answer.muted.Load() {
		_ = conn.WriteMessage(websocket.TextMessage, unavailableJSON(stoppingText))
	}
	close(answered)
	_ = body.Close()
	reason := websocket.CloseNormalClosure
	if shutdown.Err() != nil {
		reason = websocket.CloseGoingAway
	}
	until := time.Now().Add(socketEnd)
	_ = conn.WriteControl(websocket.CloseMessage, websocket.FormatCloseMessage(reason, ""), until)
	_ = conn.SetReadDeadline(until)
	<-read
	_ = conn.Close()
}

// isStream reports whether a path is a client-streaming method. Unary methods wait for the end of the request body,
// which a WebSocket cannot signal.
func isStream(path string) bool { return path == "/v3/watch" || path == "/v3/lease/keepalive" }

// passMessages copies a client's messages to the request body until the connection ends. Unless all is set, it drops
// those after the first. It sets asked when the first one starts.
func passMessages(conn *websocket.Conn, to *io.PipeWriter, all bool, asked *atomic.Bool) {
	for {
		_, message, err := conn.NextReader()
		if err != nil {
			return
		}
		asked.Store(true)
		if _, err = io.Copy(to, message); err == nil {
			_, err = to.Write([]byte("\n"))
		} else if _, err = io.Copy(io.Discard, message); err != nil {
			return
		}
		if err == nil && !all {
			_ = to.Close()
		}
	}
}

// socketRequest builds the HTTP request for the API. The only header that browser scripts can set is the protocol
// list, so the client's token is there, after the word Bearer, or in a cookie.
func socketRequest(ctx context.Context, r *http.Request, body io.ReadCloser) *http.Request {
	out := r.Clone(ctx)
	out.Method, out.Body, out.ContentLength = http.MethodPost, body, -1
	for name := range out.Header {
		if name == "Upgrade" || name == "Connection" || strings.HasPrefix(name, "Sec-Websocket-") {
			delete(out.Header, name)
		}
	}
	if _, token, ok := strings.Cut(r.Header.Get("Sec-WebSocket-Protocol"), "Bearer,"); ok {
		out.Header.Set("Authorization", "Bearer "+strings.TrimSpace(token))
	}
	if c, err := r.Cookie("token"); err == nil {
		out.Header.Set("Authorization", "Bearer "+c.Value)
	}
	return out
}

// socketResponse sends each line of a response as a message. The HTTP status and headers are lost, because a WebSocket
// has none, but the JSON of an error includes its code.
type socketResponse struct {
	conn    *websocket.Conn
	header  http.Header
	message io.WriteCloser // the message being written, or nil
	// muted drops further messages, because the error of a canceled request would look final to the client.
	muted atomic.Bool
}

// Header implements http.ResponseWriter.
func (a *socketResponse) Header() http.Header { return a.header }

// WriteHeader implements http.ResponseWriter.
func (a *socketResponse) WriteHeader(int) {}

// Flush implements http.Flusher. A message is sent when it is complete.
func (a *socketResponse) Flush() {}

// SetReadDeadline is for http.ResponseController.
func (a *socketResponse) SetReadDeadline(t time.Time) error {
	return a.conn.NetConn().SetReadDeadline(t)
}

// SetWriteDeadline is for http.ResponseController.
func (a *socketResponse) SetWriteDeadline(t time.Time) error {
	return a.conn.NetConn().SetWriteDeadline(t)
}

// Write implements http.ResponseWriter.
func (a *socketResponse) Write(b []byte) (n int, err error) {
	for n < len(b) {
		line, _, complete := bytes.Cut(b[n:], []byte("\n"))
		if a.message == nil && len(line) > 0 {
			if a.muted.Load() {
				return len(b), nil
			}
			if a.message, err = a.conn.NextWriter(websocket.TextMessage); err != nil {
				return n, err
			}
		}
		if len(line) > 0 {
			if _, err = a.message.Write(line); err != nil {
				return n, err
			}
			n += len(line)
		}
		if complete {
			if err = a.end(); err != nil {
				return n, err
			}
			n++
		}
	}
	return n, nil
}

// end finishes the message being written.
func (a *socketResponse) end() (err error) {
	if a.message != nil {
		err = a.message.Close()
		a.message = nil
	}
	return err
}

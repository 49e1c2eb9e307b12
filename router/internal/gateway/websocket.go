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

// Browsers cannot send a request over HTTP while they read its answer. So etcd also serves the JSON API over
// WebSockets: each message of the client is a request, and each line of the answer is a message.

// socketEnd is how long a client may take to confirm that its WebSocket is closed. Without the confirmation
// it may not have read the last message yet.
const socketEnd = time.Second

const stoppingText = "the node is shutting down"

// upgrader accepts clients from any origin, because GuardOrigins has refused those of other sites.
var upgrader = websocket.Upgrader{CheckOrigin: func(*http.Request) bool { return true }}

// WebSockets lets clients call the JSON API over WebSockets, too. h is the API. The sockets are closed when
// shutdown ends, but a single request in flight gets grace to finish. Go's HTTP server does not wait for sockets,
// so track is called for each; it may reject it.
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
			return // the client has got the reason
		}
		serveSocket(shutdown, grace, conn, r, h)
	})
}

// serveSocket makes one request of all that a client sends.
func serveSocket(shutdown context.Context, grace time.Duration, conn *websocket.Conn, r *http.Request, h http.Handler) {
	ctx, cancel := context.WithCancel(r.Context())
	body, messages := io.Pipe()
	// A method with one request must not be called without it. A stream simply ends.
	all, cut := isStream(r.URL.Path), io.ErrUnexpectedEOF
	if all {
		cut = io.EOF
	}
	read, answered := make(chan struct{}), make(chan struct{})
	answer := &socketAnswer{conn: conn, header: http.Header{}}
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
		case <-time.After(socketEnd): // the client takes no messages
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

// isStream reports whether a path has a method that takes more than one message. Methods that take one wait
// for the end of the request, which a WebSocket cannot express.
func isStream(path string) bool { return path == "/v3/watch" || path == "/v3/lease/keepalive" }

// passMessages copies the messages of a client until its connection ends. If only one is wanted, the others
// are dropped. It sets asked when the first one begins.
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

// socketRequest makes the request for the API. Scripts in browsers can set only one header: the list of
// protocols. So the client's token is in there, after the word Bearer, or in a cookie.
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

// socketAnswer sends each line of an answer as a message. The status and the headers are lost, because a
// WebSocket has none; the text of an error has its code.
type socketAnswer struct {
	conn    *websocket.Conn
	header  http.Header
	message io.WriteCloser // nil: none has begun
	// muted drops further messages, because the error of a canceled request would look final to the client.
	muted atomic.Bool
}

// Header implements http.ResponseWriter.
func (a *socketAnswer) Header() http.Header { return a.header }

// WriteHeader implements http.ResponseWriter.
func (a *socketAnswer) WriteHeader(int) {}

// Flush implements http.Flusher. A message is sent when it is complete.
func (a *socketAnswer) Flush() {}

// SetReadDeadline is for http.ResponseController.
func (a *socketAnswer) SetReadDeadline(t time.Time) error { return a.conn.NetConn().SetReadDeadline(t) }

// SetWriteDeadline is for http.ResponseController.
func (a *socketAnswer) SetWriteDeadline(t time.Time) error {
	return a.conn.NetConn().SetWriteDeadline(t)
}

// Write implements http.ResponseWriter.
func (a *socketAnswer) Write(b []byte) (n int, err error) {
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

// end sends what is left of a message.
func (a *socketAnswer) end() (err error) {
	if a.message != nil {
		err = a.message.Close()
		a.message = nil
	}
	return err
}

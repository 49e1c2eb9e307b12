package grpcserver

import (
	"bytes"
	"context"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/api/intake"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"
)

// web holds the headers of a plain HTTP/2 request, one that is not gRPC.
type web struct {
	verb, path, host string
	header           http.Header
}

// webMethod is the method of such requests. Its handler is Config.HTTP.
var webMethod = &method{}

func newWeb(fields []hpack.HeaderField) *web {
	w := &web{header: http.Header{}}
	for _, f := range fields {
		switch f.Name {
		case ":method":
			w.verb = f.Value
		case ":path":
			w.path = f.Value
		case ":authority":
			w.host = f.Value
		case ":scheme":
		default:
			w.header.Add(f.Name, f.Value)
		}
	}
	if cookies := w.header["Cookie"]; len(cookies) > 1 { // HTTP/2 may have one header for each
		w.header.Set("Cookie", strings.Join(cookies, "; "))
	}
	return w
}

// takeBody takes data of a request that is not gRPC. The handler gets all of it at once.
func (s *call) takeBody(p []byte) error {
	m := &s.message
	if m.data == nil {
		m.data = new([]byte)
	}
	had := len(*m.data)
	if had+len(p) > s.conn.srv.webMax() {
		return status.Error(codes.ResourceExhausted, "")
	}
	counted := len(p)
	if had <= intake.Free && had+len(p) > intake.Free {
		s.announce(intake.JSONCopies * int64(s.webLength()))
		counted += had
	}
	if !m.body.Receive(int64(counted)) {
		return errNoMemory
	}
	m.add(p, s.webLength())
	return nil
}

// webMax limits the body of such a request. It allows for JSON being longer than protobuf.
func (srv *Server) webMax() int { return 2 * srv.cfg.MaxRequestBytes }

// webLength returns how long the body can get.
func (s *call) webLength() int {
	if most := s.conn.srv.webMax(); s.head.length < 0 || s.head.length > int64(most) {
		return most
	}
	return int(s.head.length)
}

// serveWeb has Config.HTTP answer a request that is not gRPC.
func (s *call) serveWeb() {
	h, body := s.head.web, []byte(nil)
	if s.message.data != nil {
		body = *s.message.data
	}
	a := &webAnswer{call: s, header: http.Header{}}
	r, err := http.NewRequestWithContext(s, h.verb, h.path, bytes.NewReader(body))
	if err != nil {
		http.Error(a, err.Error(), http.StatusBadRequest)
	} else {
		r.Proto, r.ProtoMajor, r.ProtoMinor = "HTTP/2.0", 2, 0
		r.Header, r.Host, r.RequestURI = h.header.Clone(), h.host, h.path
		r.RemoteAddr = s.conn.nc.RemoteAddr().String()
		s.conn.srv.cfg.HTTP.ServeHTTP(a, r)
	}
	a.WriteHeader(http.StatusOK) // if it has not written anything
	s.message.free()
	s.conn.returned(s)
	s.conn.finish(s, nil, status.New(codes.OK, ""))
	s.conn.flush()
}

// webAnswer is the answer to such a request.
type webAnswer struct {
	call   *call
	header http.Header
	begun  bool
}

// Header implements http.ResponseWriter.
func (a *webAnswer) Header() http.Header { return a.header }

// WriteHeader implements http.ResponseWriter.
func (a *webAnswer) WriteHeader(code int) {
	if a.begun {
		return
	}
	a.begun = true
	a.header.Set("Date", time.Now().UTC().Format(http.TimeFormat))
	s, c := a.call, a.call.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.calls[s.id] != s {
		return
	}
	s.headersSent = true
	at := len(c.out)
	b := c.encoder.status(appendFrame(c.out, 0, http2.FrameHeaders, 0, s.id), code)
	for name, values := range a.header {
		switch name {
		case "Connection", "Keep-Alive", "Proxy-Connection", "Trailer", "Transfer-Encoding", "Upgrade":
			continue // HTTP/2 forbids connection-specific headers
		}
		for _, v := range values {
			b = appendField(b, strings.ToLower(name), v)
		}
	}
	c.out = endBlock(b, at)
}

// Write implements http.ResponseWriter. It blocks while the client reads too slowly.
func (a *webAnswer) Write(p []byte) (int, error) {
	if !a.begun {
		if a.header.Get("Content-Type") == "" {
			a.header.Set("Content-Type", http.DetectContentType(p))
		}
		a.WriteHeader(http.StatusOK)
	}
	if a.call.head.web.verb == http.MethodHead || len(p) == 0 {
		return len(p), nil
	}
	data := mem.BufferSlice{mem.SliceBuffer(bytes.Clone(p))}
	if err := a.call.conn.send(a.call, encoded{data: data, bytes: len(p), plain: true}); err != nil {
		return 0, err
	}
	return len(p), nil
}

// Flush implements http.Flusher. Everything is sent at once.
func (a *webAnswer) Flush() {}

// SetWriteDeadline is for http.ResponseController. It is only called to abort a response that the client does not read.
func (a *webAnswer) SetWriteDeadline(time.Time) error {
	a.call.End(context.Canceled)
	return nil
}

// status appends a status of HTTP.
func (e *headerEncoder) status(b []byte, code int) []byte {
	return appendText(appendInt(e.begin(b), 0, 4, staticStatus), strconv.Itoa(code))
}

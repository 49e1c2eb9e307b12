// Package probes serves liveness probes on the ports of a process that runs no node: before the node is open, and after
// it was removed. It only borrows the listeners, so the node can take them over.
package probes

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
)

const (
	// connsMax limits the open connections, and heldMax those of gRPC clients among them.
	connsMax, heldMax = 256, 128
	// A request has to arrive within requestTimeout, and to end within requestBytesMax.
	requestTimeout  = 10 * time.Second
	requestBytesMax = 64 << 10
	acceptPause     = 50 * time.Millisecond
	tlsHandshake    = 0x16 // the first byte of a TLS connection
)

// Listener is a listener whose Accept can be interrupted, as those of TCP and of socket files can.
type Listener interface {
	net.Listener
	SetDeadline(time.Time) error
}

var (
	_ Listener = (*net.TCPListener)(nil)
	_ Listener = (*net.UnixListener)(nil)
)

// Port is a listener, and what it accepts.
type Port struct {
	Listener
	Plain bool
	TLS   *tls.Config // nil: no TLS
}

type server struct {
	ctx         context.Context
	status      string
	conns, held chan struct{} // semaphores
	wg          sync.WaitGroup
}

// Serve starts responding after a delay, until stop is called: to liveness probes with 200, and to all other requests
// with 503. Both have status as their text. stop closes the connections, and leaves the listeners open.
func Serve(ports []Port, status string, after time.Duration) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	s := &server{ctx: ctx, status: status, conns: make(chan struct{}, connsMax), held: make(chan struct{}, heldMax)}
	for _, p := range ports {
		if p.TLS != nil {
			p.TLS = p.TLS.Clone()
			p.TLS.NextProtos = []string{"http/1.1", "h2"}
		}
		s.wg.Go(func() {
			if clock.Sleep(ctx, after) {
				s.accept(p)
			}
		})
	}
	return func() {
		cancel()
		for _, p := range ports {
			_ = p.SetDeadline(time.Unix(1, 0)) // it fails only if the listener is closed, which ends Accept too
		}
		s.wg.Wait()
		for _, p := range ports {
			_ = p.SetDeadline(time.Time{})
		}
	}
}

func (s *server) accept(p Port) {
	for s.ctx.Err() == nil {
		conn, err := p.Accept()
		if err != nil {
			clock.Sleep(s.ctx, acceptPause)
			continue
		}
		select {
		case s.conns <- struct{}{}:
			s.wg.Go(func() {
				defer func() { <-s.conns }()
				defer conn.Close()
				defer context.AfterFunc(s.ctx, func() { _ = conn.Close() })()
				s.serve(p, conn)
			})
		default:
			_ = conn.Close()
		}
	}
}

// peeked is a connection whose first bytes are in a buffer.
type peeked struct {
	net.Conn
	r *bufio.Reader
}

func (c peeked) Read(b []byte) (int, error) { return c.r.Read(b) }

// serve handles one request.
func (s *server) serve(p Port, conn net.Conn) {
	_ = conn.SetDeadline(time.Now().Add(requestTimeout))
	r := bufio.NewReader(io.LimitReader(conn, requestBytesMax))
	switch first, err := r.Peek(1); {
	case err != nil:
		return
	case first[0] == tlsHandshake && p.TLS != nil:
		conn = tls.Server(peeked{conn, r}, p.TLS)
		defer conn.Close()
		r = bufio.NewReader(conn)
	case !p.Plain:
		return
	}
	req, err := http.ReadRequest(r)
	if err != nil {
		return
	}
	if req.Method == "PRI" {
		s.hold(conn, r)
		return
	}
	code, contentType, text := s.response(req.URL)
	resp := http.Response{
		StatusCode: code, ProtoMajor: 1, ProtoMinor: 1, Close: true, Request: req,
		Header: http.Header{"Content-Type": {contentType}},
		Body:   io.NopCloser(strings.NewReader(text)), ContentLength: int64(len(text)),
	}
	_ = resp.Write(conn)
}

// response returns the response to a request, in the format that a running node uses for its path.
func (s *server) response(u *url.URL) (code int, contentType, text string) {
	const plain, inJSON = "text/plain; charset=utf-8", "application/json"
	quoted, _ := json.Marshal(s.status) // a string always marshals
	switch first, _, _ := strings.Cut(strings.TrimPrefix(u.Path, "/"), "/"); {
	case first == "livez":
		return http.StatusOK, plain, s.status + "\n"
	case first == "readyz":
		return http.StatusServiceUnavailable, plain, s.status + "\n"
	case first == "health" && u.Query().Get("serializable") == "true": // the liveness probe of older manifests
		return http.StatusOK, inJSON, `{"health":"true","reason":""}`
	case first == "health":
		return http.StatusServiceUnavailable, inJSON, fmt.Sprintf(`{"health":"false","reason":%s}`, quoted)
	}
	// Clients of the JSON API retry on gRPC's code Unavailable, and may take anything else as final.
	return http.StatusServiceUnavailable, inJSON, fmt.Sprintf(`{"code":14,"message":%s}`, quoted)
}

// hold keeps a gRPC client's connection open without responding. Each closed connection would increase the client's
// backoff, so that it would reconnect long after the node is up.
func (s *server) hold(conn net.Conn, r io.Reader) {
	select {
	case s.held <- struct{}{}:
		_ = conn.SetDeadline(time.Time{})
		_, _ = io.Copy(io.Discard, r)
		<-s.held
	default:
	}
}

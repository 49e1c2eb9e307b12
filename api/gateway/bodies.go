package gateway

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"sync"
	"time"

	gw "github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"github.com/pontoon-kv/pontoon/api/intake"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/net/http2"
)

// Request bodies that arrive through net/http or a WebSocket are admitted by the same intake.Gate as those that
// package grpcserver reads.

// senderKey is the context key of a connection's *intake.Sender. There is none if package grpcserver has already
// admitted the body.
type senderKey struct{}

// ConnContext returns the ConnContext of an http.Server whose request bodies pass a gate.
func ConnContext(gate *intake.Gate) func(context.Context, net.Conn) context.Context {
	return func(ctx context.Context, c net.Conn) context.Context {
		return context.WithValue(markTLS(ctx, c), senderKey{}, gate.NewSender())
	}
}

// gatedBody admits the messages in the body of an HTTP request, one at a time.
type gatedBody struct {
	io.ReadCloser
	w       http.ResponseWriter
	r       *http.Request
	sender  *intake.Sender // nil: no admission is needed
	decoded intake.Decoded // memory reserved for decoding the current message, if it is JSON

	mu       sync.Mutex
	message  *intake.Body // guarded by mu; nil: the current message is small
	rejected bool         // guarded by mu
	tooWide  error        // guarded by mu: set if there is no memory to decode it
	ended    bool         // guarded by mu: the handler has returned
}

// gated serves requests with the body that wrap makes.
func gated(h http.Handler, wrap func(*gatedBody) io.ReadCloser) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		sender, _ := r.Context().Value(senderKey{}).(*intake.Sender)
		b := &gatedBody{ReadCloser: r.Body, w: w, r: r, sender: sender}
		defer b.decoded.Close()
		defer b.release(true)
		r = r.WithContext(r.Context()) // a shallow copy
		r.Body = wrap(b)
		h.ServeHTTP(w, r)
	})
}

// announce requests the memory for a message, and waits for it unless that could deadlock.
func (b *gatedBody) announce(bytes int64) {
	decided := make(chan struct{}, 2) // one notification for admission, and one for eviction
	b.mu.Lock()
	if b.ended {
		b.mu.Unlock()
		return
	}
	var admitted bool
	b.message, admitted = b.sender.Announce(bytes, func(admitted bool) {
		if !admitted {
			b.evicted()
		}
		decided <- struct{}{}
	})
	b.mu.Unlock()
	// Over HTTP/2 an unread body holds its connection's window, which admitted bodies need. So it is read
	// into the gate's backlog instead.
	if !admitted && b.r.ProtoMajor < 2 {
		select {
		case <-decided:
		case <-b.r.Context().Done():
		}
	}
}

// evicted interrupts the read of a message that has stalled.
func (b *gatedBody) evicted() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.rejected = true; !b.ended {
		_ = http.NewResponseController(b.w).SetReadDeadline(time.Now())
	}
}

// receive counts bytes of the current message. It returns false if the request must be rejected.
func (b *gatedBody) receive(bytes int64, last bool) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.rejected = b.rejected || !b.message.Receive(bytes) || last && !b.message.Complete()
	return !b.rejected
}

// release releases the memory of the current message.
func (b *gatedBody) release(end bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.message.Done()
	b.message, b.ended = nil, b.ended || end
}

// jsonBody is a body of JSON messages. Their decoder calls next to mark the boundaries.
type jsonBody struct {
	*gatedBody
	gate *intake.Gate
	most int64 // the length of the largest valid request, if it has no padding
	read int64 // bytes read of the current message
}

// GatedJSON admits the bodies of requests in JSON.
func GatedJSON(h http.Handler, gate *intake.Gate, maxRequestBytes int) http.Handler {
	most := 2 * int64(maxRequestBytes)
	return gated(h, func(b *gatedBody) io.ReadCloser { return &jsonBody{gatedBody: b, gate: gate, most: most} })
}

// Read implements io.Reader.
func (b *jsonBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	had, counted := b.read, int64(n)
	if b.read += counted; had <= intake.Free && b.read > intake.Free {
		length := b.most
		if b.r.ContentLength > 0 {
			length = min(length, b.r.ContentLength)
		}
		b.announce(intake.JSONCopies * length)
		counted = b.read
	}
	if !b.receive(intake.JSONCopies*counted, false) {
		return 0, b.rejection()
	}
	return n, err
}

// rejection says why the current message was rejected. An oversized one outgrows the memory that was reserved
// for it, and a retry cannot help.
func (b *jsonBody) rejection() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case b.tooWide != nil:
		return b.tooWide
	case b.read > b.most:
		return rpctypes.ErrGRPCRequestTooLarge
	}
	return rpctypes.ErrGRPCRequestTooManyRequests
}

// next reads the text of one message from d, and reserves the memory to decode it. That is held until the next
// message, or the end of the request.
func (b *jsonBody) next(d *json.Decoder) (text json.RawMessage, err error) {
	b.release(false)
	b.decoded.Release()
	b.read = 0
	if err := d.Decode(&text); err != nil {
		return nil, err
	}
	if !b.receive(0, true) {
		return nil, b.rejection()
	}
	if err = b.decoded.ReserveJSON(b.gate, text); err != nil {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.rejected, b.tooWide = true, err
	}
	return text, err
}

// jsonError is the gateway's error handler. The default one would report a rejected body as invalid JSON.
func jsonError(
	ctx context.Context, mux *gw.ServeMux, m gw.Marshaler, w http.ResponseWriter, r *http.Request, err error,
) {
	if b, ok := r.Body.(*jsonBody); ok && !b.receive(0, false) {
		err = b.rejection()
	}
	gw.DefaultHTTPErrorHandler(ctx, mux, m, w, r, err)
}

// framedBody is a body of length-prefixed gRPC messages.
type framedBody struct {
	*gatedBody
	most    int64 // gRPC rejects a longer message by its prefix
	prefix  []byte
	missing int64 // bytes of the current message not read yet
}

const grpcPrefixLen = 5

// GatedGRPC admits the bodies of gRPC calls.
func GatedGRPC(h http.Handler, maxMessageBytes int) http.Handler {
	most := int64(maxMessageBytes)
	return gated(h, func(b *gatedBody) io.ReadCloser { return &framedBody{gatedBody: b, most: most} })
}

// Read implements io.Reader.
func (b *framedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	for p = p[:n]; len(p) > 0; {
		if b.missing == 0 {
			part := min(len(p), grpcPrefixLen-len(b.prefix))
			if b.prefix, p = append(b.prefix, p[:part]...), p[part:]; len(b.prefix) == grpcPrefixLen {
				b.missing, b.prefix = int64(binary.BigEndian.Uint32(b.prefix[1:])), b.prefix[:0]
				if b.missing > intake.Free {
					b.announce(min(b.missing, b.most))
				}
			}
			continue
		}
		part := min(int64(len(p)), b.missing)
		if b.missing, p = b.missing-part, p[part:]; !b.receive(part, b.missing == 0) {
			break
		}
		if b.missing == 0 {
			b.release(false) // package api admits it next
		}
	}
	if !b.receive(0, false) {
		// gRPC turns this code into ResourceExhausted.
		return 0, http2.StreamError{Code: http2.ErrCodeEnhanceYourCalm, Cause: rpctypes.ErrTooManyRequests}
	}
	return n, err
}

package sendbuf

import (
	"encoding/binary"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/sys/rawio"
	"golang.org/x/net/http2"
)

// A client is alive for as long as it takes any part of any response. Three things show that: a write of HTTP/2 DATA
// has completed, a write of an HTTP response has completed, or the socket has passed on more of such writes.

// progress records when a client last took something. It is safe for concurrent use.
type progress struct {
	mu       sync.Mutex
	took     time.Time
	frames   frameScanner
	rotation rotation
	writing  bool // a write is in progress
	draining bool // the socket's send queue may still have a part of a response
	queued   int  // the bytes in that queue at the last poll since a write has completed, or 0
}

// restart begins a new period of silence.
func (p *progress) restart() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.took = time.Now()
}

// silence returns for how long the client has taken nothing.
func (p *progress) silence() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return time.Since(p.took)
}

func (p *progress) beginWrite() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.writing = true
}

// endWrite records a write. If framed is set, only HTTP/2 DATA counts: the transport of a client that reads nothing
// still exchanges pings and window updates.
func (p *progress) endWrite(written []byte, framed bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.writing = false
	p.queued = 0
	took := len(written) > 0
	if framed {
		took = p.frames.hasData(written, p.rotation.sent)
	}
	if took {
		p.took = time.Now()
		p.draining = true
	}
}

// pollSocket notices a client that reads although no write completes. Linux resumes a blocked write only when a third of
// the socket's buffer is free, and a gRPC client allows the next write only when it has a whole message. Either can be
// more than a slow client reads in StalledAfter.
func (c *clientConn) pollSocket() {
	p := &c.progress
	p.mu.Lock()
	unsent := p.writing || p.draining
	took := p.took
	p.mu.Unlock()
	if !unsent {
		return
	}
	queued := rawio.SendQueue(socketOf(c.LocalAddr()))
	p.mu.Lock()
	defer p.mu.Unlock()
	p.rotation.delivered(p.frames.offset - int64(queued))
	if !p.took.Equal(took) {
		return // a write has completed meanwhile, so queued is out of date
	}
	if queued < p.queued {
		p.took = time.Now()
	}
	p.queued = queued
	p.draining = p.draining && queued > 0
}

// socketOf returns the connection that a local address stands for (see package connlimit), or nil.
func socketOf(local net.Addr) net.Conn {
	if a, ok := local.(rawio.Wrapper); ok {
		return a.NetConn()
	}
	return nil
}

// Write implements net.Conn.
func (c *clientConn) Write(b []byte) (int, error) {
	c.beginWrite()
	n, err := c.Conn.Write(b)
	c.endWrite(b[:n], true)
	return n, err
}

// frameHeaderBytes is the size of an HTTP/2 frame's header, which has 3 bytes of length, the type, flags and the stream's ID.
const frameHeaderBytes = 9

// frameScanner follows the frames in what an HTTP/2 server writes.
type frameScanner struct {
	header       [frameHeaderBytes]byte
	headerBytes  int   // how much of the next header has been seen
	payloadBytes int   // how much of the current payload is still to come
	offset       int64 // how much has been scanned
}

// hasData scans the next bytes, and reports whether any of them is the payload of a DATA frame. It calls ended at
// the end of each such payload.
func (s *frameScanner) hasData(b []byte, ended func(stream uint32, offset int64)) (found bool) {
	for len(b) > 0 {
		if s.payloadBytes > 0 {
			n := min(s.payloadBytes, len(b))
			s.payloadBytes -= n
			b = b[n:]
			s.offset += int64(n)
			isData := http2.FrameType(s.header[3]) == http2.FrameData
			found = found || isData
			if isData && s.payloadBytes == 0 {
				ended(binary.BigEndian.Uint32(s.header[5:]), s.offset)
			}
			continue
		}
		n := copy(s.header[s.headerBytes:], b)
		s.headerBytes += n
		s.offset += int64(n)
		b = b[n:]
		if s.headerBytes == frameHeaderBytes {
			s.headerBytes = 0
			s.payloadBytes = int(s.header[0])<<16 | int(s.header[1])<<8 | int(s.header[2])
		}
	}
	return found
}

// writtenBytes is the most of an HTTP response that is written at once, so that a slow client shows progress.
const writtenBytes = 64 << 10

// movingWriter records a client's progress in reading its response.
type movingWriter struct {
	http.ResponseWriter
	conn *clientConn
}

// Unwrap is for http.ResponseController.
func (w movingWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// Flush implements http.Flusher, which gRPC requires.
func (w movingWriter) Flush() {
	w.conn.beginWrite()
	defer w.conn.endWrite(nil, false)
	_ = http.NewResponseController(w.ResponseWriter).Flush()
}

// Write implements http.ResponseWriter.
func (w movingWriter) Write(b []byte) (written int, err error) {
	for {
		piece := b[written:min(len(b), written+writtenBytes)]
		w.conn.beginWrite()
		n, err := w.ResponseWriter.Write(piece)
		w.conn.endWrite(piece[:n], false)
		written += n
		if err != nil || written == len(b) {
			return written, err
		}
	}
}

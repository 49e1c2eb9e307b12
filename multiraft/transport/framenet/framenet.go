// Package framenet carries frames over a plain TCP or TLS connection: the length of each in four bytes, most
// significant first, and then the frame. It does not know what a frame contains.
//
// The port is shared with gRPC. With TLS, the dialer asks for Protocol by ALPN. Without TLS, the first byte
// tells the two apart. Both sides begin with Preface, so that a program that speaks something else is noticed
// at once.
package framenet

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
)

const (
	// Protocol is the name of the protocol for TLS (ALPN).
	Protocol = "pontoon-frames/1"
	// Preface is what each side sends first. No HTTP request begins with its first byte. It has as many bytes
	// as the preface of HTTP/2 and ends as a request does, so that servers of HTTP refuse it immediately.
	Preface = "frames of Pontoon, 1\r\n\r\n"
	// Head is the number of bytes before each frame.
	Head = 4
	// readBuffer is the size of the buffer for reading. Many small frames come with one system call.
	readBuffer = 32 << 10
)

// Conn sends and receives frames. One goroutine may send while another one receives. If the connection is
// closed, both return.
type Conn struct {
	conn    net.Conn
	r       *bufio.Reader
	greeted bool // the preface was sent
	met     bool // the preface has come
}

// New returns a Conn that uses a connection. It never closes it.
func New(conn net.Conn) *Conn { return &Conn{conn: conn, r: bufio.NewReaderSize(conn, readBuffer)} }

// Send sends a frame. The first Head bytes of b are free for its length, so that one write is enough. Send
// does not keep b.
func (c *Conn) Send(b []byte) error {
	binary.BigEndian.PutUint32(b, uint32(len(b)-Head))
	if !c.greeted {
		c.greeted = true
		b = append([]byte(Preface), b...)
	}
	_, err := c.conn.Write(b)
	return err
}

// Receive returns the next frame. The caller owns its memory. A frame of more than limit bytes is an error,
// and then nothing more can be received.
func (c *Conn) Receive(limit int) ([]byte, error) {
	if !c.met {
		if err := c.meet(); err != nil {
			return nil, err
		}
	}
	head, err := c.r.Peek(Head)
	if err != nil {
		return nil, ended(err, len(head))
	}
	length := binary.BigEndian.Uint32(head)
	if uint64(length) > uint64(limit) {
		return nil, fmt.Errorf("frame of %d bytes exceeds the limit of %d; if the peer is a node, "+
			"run compatible releases", length, limit)
	}
	n := int(length)
	if Head+n <= c.r.Size() { // without clearing memory first
		b, err := c.r.Peek(Head + n)
		if err != nil {
			return nil, ended(err, len(b))
		}
		frame := bytes.Clone(b[Head:])
		_, err = c.r.Discard(Head + n)
		return frame, err
	}
	_, _ = c.r.Discard(Head) // it is in the buffer
	frame := make([]byte, n)
	_, err = io.ReadFull(c.r, frame)
	return frame, ended(err, Head)
}

// meet checks that the other side sends frames.
func (c *Conn) meet() error {
	for _, n := range []int{1, len(Preface)} { // a server of HTTP may send less than a preface, and wait
		b, err := c.r.Peek(n)
		if !strings.HasPrefix(Preface, string(b)) {
			return errors.New("the peer does not send plain frames")
		}
		if err != nil {
			return ended(err, len(b))
		}
	}
	c.met = true
	_, err := c.r.Discard(len(Preface))
	return err
}

// ended says what an end of the connection means after some bytes of a frame.
func ended(err error, got int) error {
	switch {
	case !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF):
		return err
	case got > 0:
		return errors.New("connection closed in the middle of a frame")
	}
	return ErrClosed
}

// ErrClosed is the error of Receive after the last frame.
var ErrClosed = errors.New("connection closed by the peer")

// Offered reads the first byte of an accepted connection without TLS, and reports whether plain frames
// follow. The connection that it returns still has that byte.
func Offered(conn net.Conn) (net.Conn, bool, error) {
	r := &reread{Conn: conn, rest: make([]byte, 1)}
	if _, err := io.ReadFull(conn, r.rest); err != nil {
		return nil, false, err
	}
	return r, r.rest[0] == Preface[0], nil
}

// reread is a connection of which some bytes have been read already.
type reread struct {
	net.Conn
	rest []byte
}

// Read returns these bytes first.
func (r *reread) Read(b []byte) (int, error) {
	if len(r.rest) == 0 {
		return r.Conn.Read(b)
	}
	n := copy(b, r.rest)
	r.rest = r.rest[n:]
	return n, nil
}

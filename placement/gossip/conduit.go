package gossip

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"strconv"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

const (
	// packetAge is how long a packet may wait for a connection. An older one is useless.
	packetAge = time.Second
	// These bound the packets and streams that wait for memberlist. More are dropped, as a network would drop
	// them.
	packetsMax, streamsMax = 256, 16
)

var errClosed = errors.New("gossip: closed")

// conduit is memberlist's network, made of calls between nodes. A packet is a call with an empty answer. A
// stream is one call: the request has everything that was written before the first read, and the answer has
// what the other side wrote.
type conduit struct {
	net     transport.Transport
	self    ids.NodeID
	ctx     context.Context // ends with the gossip
	packets chan *memberlist.Packet
	streams chan net.Conn

	mu     sync.Mutex
	closed bool // guarded by mu: no more streams are delivered
}

var _ memberlist.NodeAwareTransport = (*conduit)(nil)

func newConduit(ctx context.Context, t transport.Transport, self ids.NodeID) *conduit {
	c := &conduit{
		net: t, self: self, ctx: ctx,
		packets: make(chan *memberlist.Packet, packetsMax), streams: make(chan net.Conn, streamsMax),
	}
	t.Handle(transport.MethodGossip, c.takePacket)
	t.Handle(transport.MethodGossipSync, c.takeStream)
	return c
}

// address is a node's address for memberlist: an IPv6 address that contains the node's id. It stays when the
// node moves, because memberlist refuses a living node with a new address. The notices have the real
// addresses.
type address ids.NodeID

// port is the port of all addresses. memberlist needs one.
const port = 1

func (a address) ip() net.IP {
	return binary.BigEndian.AppendUint64([]byte{0xfd, 0, 0, 0, 0, 0, 0, 0}, uint64(a))
}

// Network implements net.Addr.
func (a address) Network() string { return "pontoon" }

// String implements net.Addr.
func (a address) String() string { return net.JoinHostPort(a.ip().String(), strconv.Itoa(port)) }

func parseAddress(s string) (ids.NodeID, error) {
	host, _, err := net.SplitHostPort(s)
	if err != nil {
		return 0, err
	}
	ip := net.ParseIP(host)
	if len(ip) != net.IPv6len || ip[0] != 0xfd {
		return 0, errors.New("gossip: invalid node address: " + s)
	}
	return ids.NodeID(binary.BigEndian.Uint64(ip[8:])), nil
}

// FinalAdvertiseAddr implements memberlist.Transport.
func (c *conduit) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return address(c.self).ip(), port, nil
}

// WriteTo implements memberlist.Transport.
func (c *conduit) WriteTo(b []byte, addr string) (time.Time, error) {
	to, err := parseAddress(addr)
	if err != nil {
		return time.Time{}, err
	}
	ctx, cancel := context.WithTimeout(c.ctx, packetAge)
	c.net.Go(ctx, to, transport.MethodGossip, b, func([]byte, error) { cancel() }) // lost packets are ignored
	return time.Now(), nil
}

// WriteToAddress implements memberlist.NodeAwareTransport.
func (c *conduit) WriteToAddress(b []byte, a memberlist.Address) (time.Time, error) {
	return c.WriteTo(b, a.Addr)
}

// takePacket implements transport.Handler.
func (c *conduit) takePacket(from ids.NodeID, payload []byte, reply func([]byte, error)) {
	select {
	case c.packets <- &memberlist.Packet{Buf: payload, From: address(from), Timestamp: time.Now()}:
	default:
	}
	reply(nil, nil)
}

// PacketCh implements memberlist.Transport.
func (c *conduit) PacketCh() <-chan *memberlist.Packet { return c.packets }

// DialTimeout implements memberlist.Transport. It sends nothing yet.
func (c *conduit) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	to, err := parseAddress(addr)
	if err != nil {
		return nil, err
	}
	return &stream{self: c.self, peer: to, deadline: time.Now().Add(timeout), ask: c.sync}, nil
}

// DialAddressTimeout implements memberlist.NodeAwareTransport.
func (c *conduit) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	return c.DialTimeout(a.Addr, timeout)
}

func (c *conduit) sync(to ids.NodeID, deadline time.Time, request []byte) ([]byte, error) {
	ctx, cancel := context.WithDeadline(c.ctx, deadline)
	defer cancel()
	return transport.Call(ctx, c.net, to, transport.MethodGossipSync, request)
}

// takeStream implements transport.Handler.
func (c *conduit) takeStream(from ids.NodeID, payload []byte, reply func([]byte, error)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.closed {
		select {
		case c.streams <- &stream{self: c.self, peer: from, in: bytes.NewReader(payload), answer: reply}:
			return
		default:
		}
	}
	reply(nil, errClosed)
}

// StreamCh implements memberlist.Transport.
func (c *conduit) StreamCh() <-chan net.Conn { return c.streams }

// Shutdown implements memberlist.Transport. It answers every stream that came, whether memberlist took it or
// not.
func (c *conduit) Shutdown() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	for {
		select {
		case s := <-c.streams:
			_ = s.Close()
		default:
			return nil
		}
	}
}

// stream is either end of one call. memberlist uses a stream on one goroutine at a time, and always reads an
// answer to what it writes. Without that read nothing would be sent.
type stream struct {
	self, peer ids.NodeID
	deadline   time.Time
	in         *bytes.Reader // nil at the caller's end until the answer has come
	out        []byte
	// Set at the caller's end.
	ask func(to ids.NodeID, deadline time.Time, request []byte) ([]byte, error)
	// Set at the other end until Close.
	answer func([]byte, error)
}

// Read implements net.Conn.
func (s *stream) Read(b []byte) (int, error) {
	if s.in == nil {
		answer, err := s.ask(s.peer, s.deadline, s.out)
		if err != nil {
			return 0, err
		}
		s.in, s.out = bytes.NewReader(answer), nil
	}
	return s.in.Read(b)
}

// Write implements net.Conn.
func (s *stream) Write(b []byte) (int, error) {
	if s.ask != nil && s.in != nil {
		return 0, io.ErrClosedPipe // the only request was sent
	}
	s.out = append(s.out, b...)
	return len(b), nil
}

// Close implements net.Conn.
func (s *stream) Close() error {
	if s.answer != nil {
		s.answer(s.out, nil)
		s.answer = nil
	}
	return nil
}

// LocalAddr implements net.Conn.
func (s *stream) LocalAddr() net.Addr { return address(s.self) }

// RemoteAddr implements net.Conn.
func (s *stream) RemoteAddr() net.Addr { return address(s.peer) }

// SetDeadline implements net.Conn.
func (s *stream) SetDeadline(t time.Time) error { s.deadline = t; return nil }

// SetReadDeadline implements net.Conn.
func (s *stream) SetReadDeadline(t time.Time) error { return s.SetDeadline(t) }

// SetWriteDeadline implements net.Conn.
func (s *stream) SetWriteDeadline(time.Time) error { return nil } // writes never wait

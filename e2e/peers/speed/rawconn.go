package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"net"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/protobuf/proto"
)

const (
	rangeMethod = "/etcdserverpb.KV/Range"
	putMethod   = "/etcdserverpb.KV/Put"
	txnMethod   = "/etcdserverpb.KV/Txn"

	// rawValueMax keeps every message, even one with two values, within one frame and its stream's initial window.
	rawValueMax = 8000
	// messagePrefix is the size of the compression flag and the length that precede a gRPC message.
	messagePrefix = 5

	// HTTP/2 defines these initial values.
	initialWindow    = 65535
	initialTableSize = 4096

	// receiveCredit is how much a server may send before it gets more credit.
	receiveCredit = 1 << 30
	rawBufferSize = 256 << 10
)

// rawCall is the state of one caller.
type rawCall struct {
	key   []byte
	began time.Time // of the operation, which may take two calls

	method            string
	request, response []byte // with their prefix
	status, message   string // from the trailers
}

// rawConn is a gRPC connection on which one goroutine runs many callers. It handles all responses that have arrived, and
// then sends the next requests in one write. grpc-go needs more CPU time for a get than the server does, so on a small
// machine, it would be what limits the rate.
type rawConn struct {
	*generator
	target  target
	address string
	value   []byte

	in      *bufio.Reader
	out     *bufio.Writer
	framer  *http2.Framer
	encoder *hpack.Encoder
	decoder *hpack.Decoder
	encoded bytes.Buffer // the encoder's output
	decoded *rawCall     // whose headers the decoder is reading

	queued     []*rawCall
	inFlight   map[uint32]*rawCall // by stream
	nextStream uint32
	maxStreams int64 // 0 until the server's settings have arrived
	sendWindow int   // the bytes that the server allows
	received   int   // the bytes since the server last got credit
}

// runRaw runs callers on a new connection until ctx ends.
func (g *generator) runRaw(ctx context.Context, endpoint string, t target, callers int) error {
	address := strings.TrimPrefix(endpoint, "http://")
	socket, err := net.Dial("tcp", address)
	if err != nil {
		return err
	}
	defer func() { _ = socket.Close() }()
	release := context.AfterFunc(ctx, func() { _ = socket.Close() })
	defer release()

	c := &rawConn{
		generator:  g,
		target:     t,
		address:    address,
		value:      []byte(g.value),
		in:         bufio.NewReaderSize(socket, rawBufferSize),
		out:        bufio.NewWriterSize(socket, rawBufferSize),
		inFlight:   map[uint32]*rawCall{},
		nextStream: 1,
		sendWindow: initialWindow,
	}
	c.framer = http2.NewFramer(c.out, c.in)
	c.framer.SetReuseFrames()
	c.encoder = hpack.NewEncoder(&c.encoded)
	c.decoder = hpack.NewDecoder(initialTableSize, c.onHeader)
	err = c.run(callers)
	if ctx.Err() != nil {
		return nil
	}
	return fmt.Errorf("the connection to %s failed: %w", address, err)
}

// run returns only when the connection fails.
func (c *rawConn) run(callers int) error {
	// The buffered writer keeps its first error for Flush, so no other write needs a check.
	_, _ = c.out.WriteString(http2.ClientPreface)
	_ = c.framer.WriteSettings()
	_ = c.framer.WriteWindowUpdate(0, receiveCredit)
	for range callers {
		c.beginOperation(&rawCall{})
	}
	for {
		if c.in.Buffered() == 0 {
			c.sendQueued()
			if err := c.out.Flush(); err != nil {
				return err
			}
		}
		frame, err := c.framer.ReadFrame()
		if err != nil {
			return err
		}
		if err := c.handle(frame); err != nil {
			return err
		}
	}
}

func (c *rawConn) beginOperation(call *rawCall) {
	call.key = append(call.key[:0], c.target.drawKey()...)
	call.began = time.Now()
	switch {
	case c.txn:
		c.enqueue(call, txnMethod, c.target.drawTxn(c.value))
	case c.drawPut():
		c.enqueue(call, putMethod, &pb.PutRequest{Key: call.key, Value: c.value})
	default:
		c.enqueue(call, rangeMethod, &pb.RangeRequest{Key: call.key})
	}
}

func (c *rawConn) enqueue(call *rawCall, method string, request proto.Message) {
	var prefix [messagePrefix]byte
	encoded := append(call.request[:0], prefix[:]...)
	encoded = must(proto.MarshalOptions{}.MarshalAppend(encoded, request))
	binary.BigEndian.PutUint32(encoded[1:], uint32(len(encoded)-messagePrefix))
	*call = rawCall{key: call.key, began: call.began, method: method, request: encoded, response: call.response[:0]}
	c.queued = append(c.queued, call)
}

// sendQueued writes as many requests as the server allows.
func (c *rawConn) sendQueued() {
	sent := 0
	for _, call := range c.queued {
		if len(call.request) > c.sendWindow || int64(len(c.inFlight)) >= c.maxStreams {
			break
		}
		stream := c.nextStream
		c.nextStream += 2
		c.inFlight[stream] = call
		c.sendWindow -= len(call.request)
		_ = c.framer.WriteHeaders(http2.HeadersFrameParam{StreamID: stream, BlockFragment: c.headers(call.method), EndHeaders: true})
		_ = c.framer.WriteData(stream, true, call.request)
		sent++
	}
	c.queued = append(c.queued[:0], c.queued[sent:]...)
}

// headers returns the encoded headers that etcd's client sends. They are valid until the next call.
func (c *rawConn) headers(method string) []byte {
	c.encoded.Reset()
	for _, field := range [...]hpack.HeaderField{
		{Name: ":method", Value: "POST"},
		{Name: ":scheme", Value: "http"},
		{Name: ":path", Value: method},
		{Name: ":authority", Value: c.address},
		{Name: "content-type", Value: "application/grpc"},
		{Name: "user-agent", Value: "speed"},
		{Name: "te", Value: "trailers"},
		{Name: "client-api-version", Value: "3.7"},
	} {
		_ = c.encoder.WriteField(field) // it writes to memory
	}
	return c.encoded.Bytes()
}

func (c *rawConn) handle(frame http2.Frame) error {
	switch f := frame.(type) {
	case *http2.DataFrame:
		c.onData(f)
	case *http2.HeadersFrame:
		return c.onHeaders(f)
	case *http2.RSTStreamFrame:
		if call := c.inFlight[f.StreamID]; call != nil {
			delete(c.inFlight, f.StreamID)
			c.endOperation(call, fmt.Errorf("the server reset a stream: %v", f.ErrCode))
		}
	case *http2.WindowUpdateFrame:
		if f.StreamID == 0 {
			c.sendWindow += int(f.Increment)
		}
	case *http2.SettingsFrame:
		return c.onSettings(f)
	case *http2.PingFrame:
		if !f.IsAck() {
			return c.framer.WritePing(true, f.Data)
		}
	case *http2.GoAwayFrame:
		return fmt.Errorf("the server is closing it: %v %s", f.ErrCode, f.DebugData())
	}
	return nil
}

func (c *rawConn) onSettings(f *http2.SettingsFrame) error {
	if f.IsAck() {
		return nil
	}
	if limit, ok := f.Value(http2.SettingMaxConcurrentStreams); ok {
		c.maxStreams = int64(limit)
	} else if c.maxStreams == 0 {
		c.maxStreams = math.MaxUint32
	}
	return c.framer.WriteSettingsAck()
}

func (c *rawConn) onData(f *http2.DataFrame) {
	if call := c.inFlight[f.StreamID]; call != nil {
		call.response = append(call.response, f.Data()...)
	}
	c.received += int(f.Length)
	if c.received >= receiveCredit/2 {
		_ = c.framer.WriteWindowUpdate(0, uint32(c.received))
		c.received = 0
	}
}

func (c *rawConn) onHeaders(f *http2.HeadersFrame) error {
	call := c.inFlight[f.StreamID]
	if call == nil || !f.HeadersEnded() {
		return errors.New("expected the headers of a call in flight, in one frame")
	}
	c.decoded = call
	if _, err := c.decoder.Write(f.HeaderBlockFragment()); err != nil {
		return err
	}
	if f.StreamEnded() {
		delete(c.inFlight, f.StreamID)
		c.onResponse(call)
	}
	return c.decoder.Close()
}

func (c *rawConn) onHeader(field hpack.HeaderField) {
	switch field.Name {
	case "grpc-status":
		c.decoded.status = field.Value
	case "grpc-message":
		c.decoded.message = field.Value
	}
}

func (c *rawConn) onResponse(call *rawCall) {
	switch {
	case call.status != "0" || len(call.response) < messagePrefix:
		c.endOperation(call, fmt.Errorf("gRPC status %q: %s", call.status, call.message))
	case call.method != rangeMethod:
		c.endOperation(call, nil)
	case !bytes.Contains(call.response, call.key): // cheaper than decoding it
		c.endOperation(call, errKeyMissing)
	case c.update:
		c.compareAndPut(call)
	default:
		c.endOperation(call, nil)
	}
}

// compareAndPut sends the second call of an update.
func (c *rawConn) compareAndPut(call *rawCall) {
	var read pb.RangeResponse
	check(proto.Unmarshal(call.response[messagePrefix:], &read))
	unchanged := &pb.Compare{
		Key:         call.key,
		Target:      pb.Compare_MOD,
		TargetUnion: &pb.Compare_ModRevision{ModRevision: read.Kvs[0].ModRevision},
	}
	put := &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: call.key, Value: c.value}}
	get := &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: call.key}}
	c.enqueue(call, txnMethod, &pb.TxnRequest{
		Compare: []*pb.Compare{unchanged},
		Success: []*pb.RequestOp{{Request: put}},
		Failure: []*pb.RequestOp{{Request: get}},
	})
}

// endOperation counts an operation, and begins the caller's next one.
func (c *rawConn) endOperation(call *rawCall, err error) {
	c.record(time.Since(call.began), err)
	c.beginOperation(call)
}

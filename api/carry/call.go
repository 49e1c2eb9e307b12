package carry

import (
	"github.com/pontoon-kv/pontoon/api/grpcserver"
	"github.com/pontoon-kv/pontoon/api/intake"
	"github.com/pontoon-kv/pontoon/proto/callspb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// call is a call in progress, and its context. It implements grpcserver.Waiting.
type call struct {
	grpcserver.CallContext
	stream  *stream
	method  *method
	req     *callspb.Request
	message proto.Message // the decoded request
	decoded intake.Decoded
}

// tryFastPath tries to start the call on the stream's reader. It returns false if the call needs a handler.
func (c *call) tryFastPath() bool {
	fastPath := c.method.fastPath
	if fastPath == nil {
		return false
	}
	if c.decode(fastPath.New()) != nil {
		return false // the handler gets the same error
	}
	return fastPath.Begin(c, c.message)
}

// serve calls the handler, with the interceptors.
func (c *call) serve() {
	c.Answer(c.method.desc.Handler(c.method.impl, c, c.decode, c.stream.srv.cfg.Unary))
}

func (c *call) decode(into any) error {
	c.message = into.(proto.Message)
	if err := c.decoded.Reserve(c.stream.srv.cfg.Intake, c.req.Message, c.message); err != nil {
		return err
	}
	if err := proto.Unmarshal(c.req.Message, c.message); err != nil {
		return status.Errorf(codes.Internal, "pontoon: failed to decode a carried request: %v", err)
	}
	return nil
}

// Answer implements grpcserver.Waiting.
func (c *call) Answer(resp any, err error) {
	cfg := &c.stream.srv.cfg
	c.decoded.Close()
	a := &answer{id: c.req.Id}
	if err == nil {
		a.data, err = cfg.Codec.Marshal(resp)
	}
	if err != nil {
		a.status = statusOf(err)
	} else {
		a.where = cfg.Locate(c, c.message, c.req.Leader)
	}
	c.Answered()
	c.stream.finish(c, a)
}

// Run implements grpcserver.Waiting.
func (c *call) Run(f func()) { c.stream.workers.Run(f) }

// statusOf encodes an error as gRPC does.
func statusOf(err error) []byte {
	s, ok := status.FromError(err)
	if !ok {
		s = status.FromContextError(err)
	}
	b, err := proto.Marshal(s.Proto())
	if err != nil { // the status has details that cannot be marshaled
		b, _ = proto.Marshal(status.New(s.Code(), "pontoon: failed to encode the error").Proto())
	}
	return b
}

package grpcserver

import (
	"context"
	"errors"
	"slices"

	"golang.org/x/net/http2"
)

// This file handles the calls that the server ends while their requests are still arriving.

// interruptedMax bounds interruptedStreams. A frame for an older stream is an error, as for any closed one.
const interruptedMax = 256

// interruptedStreams are the last streams that the server has reset, or ignored, before their requests had ended. Their
// client may have sent more frames before it learned of that, and these must be discarded (RFC 9113, section 5.1).
type interruptedStreams []uint32

func (streams *interruptedStreams) add(id uint32) {
	if len(*streams) == interruptedMax {
		*streams = slices.Delete(*streams, 0, 1)
	}
	*streams = append(*streams, id)
}

// discards reports whether a frame for a stream without a call is to be ignored. If it is the client's last one on that
// stream, any further frame is an error again.
func (c *conn) discards(stream uint32, last bool) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	i := slices.Index(c.interrupted, stream)
	if i >= 0 && last {
		c.interrupted = slices.Delete(c.interrupted, i, i+1)
	}
	return i >= 0
}

// resetStream resets a stream that has no call.
func (c *conn) resetStream(stream uint32, code http2.ErrCode, requestEnded bool) error {
	return c.reply(func(b []byte) []byte {
		if !requestEnded {
			c.interrupted.add(stream)
		}
		return appendReset(b, stream, code)
	})
}

// unfinishedRequest is a unary call whose request is still arriving, so that no handler would notice its deadline.
type unfinishedRequest call

// Ended implements Ender.
func (r *unfinishedRequest) Ended() {
	s := (*call)(r)
	s.conn.mu.Lock()
	unfinished := !s.requestEnded
	s.conn.mu.Unlock()
	if err := s.Err(); unfinished && errors.Is(err, context.DeadlineExceeded) {
		s.conn.finish(s, nil, statusOf(err))
		s.conn.flush()
	}
}

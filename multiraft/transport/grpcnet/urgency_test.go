package grpcnet

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/internal/calls"
)

type countedFrames struct {
	frames
	sent atomic.Int64
}

func (c *countedFrames) send(outFrame) error { c.sent.Add(1); return nil }

// TestExchangesEndLinger: on a saturated node, only exchanges and proofs are sent during a linger, in either direction.
func TestExchangesEndLinger(t *testing.T) {
	for method, want := range map[transport.Method]int64{transport.MethodExchange: 2, transport.MethodProve: 2, transport.MethodGets: 1} {
		synctest.Test(t, func(t *testing.T) {
			p := &peer{t: &Transport{cfg: Config{
				Pace: new(pace.Meter), DialTimeout: time.Second,
				CallQueueMessages: 8, CallQueueBytes: 1 << 20, CallsInFlight: 8, ReplyQueueBytes: 1 << 20,
			}}}
			p.t.cfg.Pace.Adjust(1, time.Second)
			var requests, responses countedFrames
			l := newLink(p, calls.Calls)
			in := &inbound{
				t: p.t, p: p, stream: &responses, ctx: t.Context(),
				ready: make(chan struct{}), wake: make(chan struct{}, 1), urgent: newUrgency(),
			}
			close(in.ready)
			queue := func(m transport.Method) {
				l.call(context.Background(), m, nil, nil)
				(&replier{in: in, method: m}).reply(nil, nil)
			}
			queue(transport.MethodGets)
			queue(transport.MethodExchange) // once it is sent, it must not end the linger that follows
			go func() { _ = l.send(&stream{frames: &requests, ctx: t.Context()}) }()
			go func() { _ = in.send() }()
			synctest.Wait()
			queue(method)
			if synctest.Wait(); requests.sent.Load() != want || responses.sent.Load() != want {
				t.Errorf("method %d: %d frames of calls and %d of responses, expected %d each",
					method, requests.sent.Load(), responses.sent.Load(), want)
			}
		})
	}
}

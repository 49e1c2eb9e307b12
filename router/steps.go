package router

import (
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/pontoon-kv/pontoon/internal/peer/multicall"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/request"
)

// Steps is Step for many ranges, with one call to each node. A step that fails or has no cached route continues on its
// own, so it delays no other. Steps returns when all are done.
func (c *Client) Steps(ctx context.Context, r multicall.Round) {
	type result struct {
		i int
		answer
	}
	var alone sync.WaitGroup
	defer alone.Wait()
	sent, left := make([]*step, r.N), 0
	results := make(chan result, r.N)
	calls := map[ids.NodeID][]multicall.Call{}
	for i := range r.N {
		s := &step{client: c, kind: r.Kind, mayRepeat: r.Idempotent}
		if s.key, s.req, s.reply = r.Step(i); s.req == nil {
			continue
		}
		if s.route = c.cache.lookup(s.key); s.route == nil || !request.Of(r.Kind).Owned(s.route.desc.Span, s.req) {
			alone.Go(func() { r.Done(ctx, i, s.run(ctx, nil)) })
			continue
		}
		s.node, sent[i], left = c.leaders.of(s.route, 0), s, left+1
		if call, remote := s.start(ctx, func(a answer) { results <- result{i, a} }); remote {
			calls[s.node] = append(calls[s.node], call)
		}
	}
	for _, node := range slices.Sorted(maps.Keys(calls)) {
		c.multi.Go(callContext(ctx, r.Kind, r.Idempotent), node, calls[node])
	}
	finish := func(i int, a answer) {
		s := sent[i]
		sent[i], left = nil, left-1
		if err := s.receive(a); err != nil {
			alone.Go(func() { r.Done(ctx, i, s.run(ctx, err)) })
		} else {
			r.Done(ctx, i, nil)
		}
	}
	var timeout error
	for expired := resendTimer(c, r.Idempotent); left > 0 && timeout == nil; {
		select {
		case got := <-results:
			finish(got.i, got.answer)
		case <-ctx.Done():
			timeout = ctx.Err()
		case <-expired:
			timeout = errExpired
		}
	}
	for i, s := range sent {
		if s != nil {
			finish(i, answer{err: timeout})
		}
	}
}

func newMultiClient(sender Sender) *multicall.Client {
	as := func(kind CallKind) multicall.Send {
		return func(ctx context.Context, to ids.NodeID, payload []byte, done func([]byte, error)) {
			sender.Go(ctx, to, kind, payload, done)
		}
	}
	return &multicall.Client{Single: as(CallRange), Multi: as(CallSteps)}
}

package multicall

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

var (
	errNotSent = errors.New("not sent")
	errLost    = errors.New("lost")
)

// peer echoes each call after as many tens of milliseconds as its second byte says. The first byte names the call.
type peer struct {
	Client
	server   Server
	executed [256]atomic.Int64
	messages atomic.Int64
}

// newPeer returns a peer whose n-th MultiCall fails with fault(n).
func newPeer(fault func(n int64) error) *peer {
	p := &peer{}
	p.server.Single = func(_ ids.NodeID, payload []byte, reply func([]byte, error)) {
		p.executed[payload[0]].Add(1)
		time.AfterFunc(delayOf(payload), func() { reply(payload, nil) })
	}
	p.Single = func(_ context.Context, _ ids.NodeID, payload []byte, done func([]byte, error)) {
		p.server.Single(1, payload, done)
	}
	p.Multi = func(_ context.Context, _ ids.NodeID, payload []byte, done func([]byte, error)) {
		switch err := fault(p.messages.Add(1)); err {
		case nil:
			go p.server.Handle(1, payload, done)
		case errLost:
			go p.server.Handle(1, payload, func([]byte, error) { done(nil, err) })
		default:
			go done(nil, err)
		}
	}
	return p
}

func delayOf(payload []byte) time.Duration { return time.Duration(payload[1]) * 10 * time.Millisecond }

// Whatever happens to the messages, a call is executed at most once, its error is truthful, and slower calls delay it
// only briefly.
func TestCallsAreIndependent(t *testing.T) {
	threshold.Set("multicall.messageBytesMax", 200)
	defer threshold.Reset()
	for seed := range uint64(200) {
		synctest.Test(t, func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 0))
			fault := []error{nil, errNotSent, errLost}[seed%3]
			at := 1 + rng.Int64N(6)
			p := newPeer(func(n int64) error { return map[int64]error{at: fault}[n] })
			var wg sync.WaitGroup
			var calls []Call
			begun := time.Now()
			for i := range 1 + rng.IntN(20) {
				payload := append([]byte{byte(i), byte(rng.IntN(100))}, make([]byte, rng.IntN(60))...)
				wg.Add(1)
				calls = append(calls, Call{payload, func(b []byte, err error) {
					defer wg.Done()
					n, late := p.executed[i].Load(), time.Since(begun)-delayOf(payload)
					if (n == 0) != errors.Is(err, errNotSent) || n > 1 || late > holdMax ||
						(err == nil || fault == nil) && !bytes.Equal(b, payload) {
						t.Errorf("seed %d: call %d was executed %d times, and returned %v late: %x, %v", seed, i, n, late, b, err)
					}
				}})
			}
			p.Go(t.Context(), 2, calls)
			wg.Wait()
			time.Sleep(2 * resumeWithin)
			for range p.server.suspended.Range {
				t.Errorf("seed %d: the server keeps abandoned results", seed)
			}
		})
	}
}

func TestMessageCounts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, ignore := newPeer(func(int64) error { return nil }), func([]byte, error) {}
		p.Go(t.Context(), 2, []Call{{[]byte{0, 1}, ignore}, {[]byte{1, 9}, ignore}})
		time.Sleep(5 * time.Second)
		if got := p.messages.Load(); got != 1 {
			t.Errorf("two calls took %d messages, want 1", got)
		}
	})
}

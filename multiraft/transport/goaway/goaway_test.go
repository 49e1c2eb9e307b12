package goaway

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestNotify: node 2 stops while node 1 has a slow call in flight to it. Node 3 is of an earlier release.
func TestNotify(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := simnet.New(simnet.Options{Seed: 1, Delay: time.Millisecond, LivenessTimeout: time.Minute})
		defer net.Close()
		start := func(id ids.NodeID, incarnation uint64) *Transport {
			n := New(net.Join(id, incarnation))
			if id != 3 {
				n.Listen(n)
			}
			n.Handle(transport.MethodRange, func(_ ids.NodeID, _ []byte, reply func([]byte, error)) {
				time.AfterFunc(time.Second, func() { reply(nil, nil) })
			})
			if err := n.Start(); err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { _ = n.Close() })
			return n
		}
		caller, stopping, old := start(1, 1), start(2, 1), start(3, 1)
		call := func(from *Transport) error {
			_, err := transport.Call(t.Context(), from, 2, transport.MethodRange, nil)
			return err
		}
		notify := func(from *Transport, within time.Duration, want ...ids.NodeID) {
			t.Helper()
			ctx, cancel := context.WithTimeout(t.Context(), within)
			defer cancel()
			got := Notify(ctx, from, []ids.NodeID{1, 2, 3}, 1)
			if slices.Sort(got); !slices.Equal(got, want) {
				t.Errorf("unconfirmed: %v, want %v", got, want)
			}
		}
		if err := call(old); err != nil {
			t.Fatal(err)
		}
		inFlight := make(chan error)
		go func() { inFlight <- call(caller) }()
		time.Sleep(100 * time.Millisecond)

		notify(stopping, 100*time.Millisecond, 1, 3)
		if err := call(caller); !errors.Is(err, transport.ErrNotSent) {
			t.Errorf("a call after the notice: %v", err)
		}
		notify(stopping, time.Minute, 3)
		_ = stopping.Close()
		if err := <-inFlight; err != nil {
			t.Errorf("the call in flight: %v", err)
		}

		next := start(2, 2)
		_, _ = transport.Call(t.Context(), next, 1, transport.MethodRange, nil)
		caller.meet(2, 1) // a relay delivers the notice of the first process late
		Notify(t.Context(), next, []ids.NodeID{1}, 1)
		time.Sleep(2 * time.Second)
		if err := call(caller); err != nil {
			t.Errorf("a call to the next process: %v", err)
		}
	})
}

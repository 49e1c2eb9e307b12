package turns

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"google.golang.org/grpc/status"
)

// queue starts a request that waits for its turn, and reports its name when it has it, or why it has not.
func queue(ctx context.Context, p *Slots, address, name string, out chan<- string) {
	go func() {
		if err := p.Wait(ctx, address, strings.TrimRight(name, "0123456789")); err != nil {
			name += ": " + status.Convert(err).Message()
		}
		out <- name
	}()
	synctest.Wait() // until it is in its queue
}

// TestTurns has one slot, and requests of one busy and two other addresses.
func TestTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := New(1)
		if err := p.Wait(t.Context(), "first", ""); err != nil {
			t.Fatal(err)
		}
		out := make(chan string, 100)
		ctx, cancel := context.WithCancel(t.Context())
		for i := range 4 {
			queue(t.Context(), p, "10.0.0.1:"+fmt.Sprint(1000+i), fmt.Sprint("busy", i), out)
		}
		queue(ctx, p, "10.0.0.2:1", "gone", out)
		queue(t.Context(), p, "10.0.0.3:1", "b0", out)
		queue(t.Context(), p, "10.0.0.4:1", "c0", out)
		queue(t.Context(), p, "10.0.0.3:2", "b1", out)
		cancel()
		if got := <-out; got != "gone: context canceled" {
			t.Errorf("the first answer is %s", got)
		}
		var got []string
		for range 7 {
			p.Done()
			got = append(got, <-out)
		}
		want := []string{"busy0", "b0", "c0", "busy1", "b1", "busy2", "busy3"}
		if !slices.Equal(got, want) {
			t.Errorf("the turns were %v, want %v", got, want)
		}
		p.Done()
		if p.free != 1 || p.waiting.Len() != 0 {
			t.Errorf("at rest: %+v", p)
		}
	})
}

// TestFullQueue checks that an address with many requests cannot keep out another.
func TestFullQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := New(0)
		out := make(chan string, 2*waitingMax)
		for i := range waitingMax {
			queue(t.Context(), p, "10.0.0.1:1", fmt.Sprint("busy", i), out)
		}
		queue(t.Context(), p, "10.0.0.1:1", "busy", out)
		if got := <-out; got != "busy: etcdserver: too many requests" {
			t.Errorf("one more of the busy address: %s", got)
		}
		queue(t.Context(), p, "10.0.0.2:1", "other", out)
		last := fmt.Sprint("busy", waitingMax-1)
		if got := <-out; got != last+": etcdserver: too many requests" {
			t.Errorf("refused was %s, not %s", got, last)
		}
		for range waitingMax {
			p.Done()
			<-out
		}
		if p.waiting.Len() != 0 {
			t.Errorf("%d requests wait", p.waiting.Len())
		}
	})
}

// TestLeaveWhenGranted gives up a request whose turn has just come. The slot must not be lost.
func TestLeaveWhenGranted(t *testing.T) {
	p := New(0)
	w := p.push("a", "")
	p.Done()
	if p.free != 0 || len(w.result) != 1 {
		t.Fatal("the slot was not given to the request")
	}
	p.leave(w)
	if p.free != 1 {
		t.Errorf("%d slots are free", p.free)
	}
}

func TestOrigin(t *testing.T) {
	for address, want := range map[string]string{
		"10.0.0.1:80": "10.0.0.1", "10.0.0.1": "10.0.0.1", "[::ffff:10.0.0.1]:80": "10.0.0.1",
		"[2001:db8:1:2:3::4]:80": "2001:db8:1:2::/64", "[fe80::1%eth0]:80": "fe80::/64",
		"@": "@", "": "", "localhost:80": "localhost:80",
	} {
		if got := Origin(address); got != want {
			t.Errorf("%q counts as %q, want %q", address, got, want)
		}
	}
}

func TestNamesBehindOneAddressTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, out := New(0), make(chan string, 2*waitingMax)
		for range waitingMax {
			queue(t.Context(), p, "10.0.0.1:1", "busy", out)
		}
		queue(t.Context(), p, "10.0.0.1:2", "other", out)
		for _, want := range []string{"busy: etcdserver: too many requests", "busy", "other", "busy"} {
			if got := <-out; got != want {
				t.Errorf("got %q, want %q", got, want)
			}
			p.Done()
		}
	})
}

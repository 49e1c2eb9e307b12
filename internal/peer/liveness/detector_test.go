package liveness

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// start runs a detector with one peer and a timeout of one second. The channel gets its verdicts.
func start(t *testing.T, tick func(bool)) (*Peer, chan bool) {
	down := make(chan bool, 10)
	d := New(time.Second, func(_ ids.NodeID, isDown bool) { down <- isDown })
	go d.Run(t.Context().Done(), tick)
	return d.Add(2), down
}

func TestVerdicts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, down := start(t, func(bool) {})
		time.Sleep(3037 * time.Millisecond) // between two ticks
		if p.Alive() || p.Down() || len(down) > 0 {
			t.Fatal("there is a verdict before the first frame")
		}
		p.Heard()
		if began := time.Now(); !<-down || time.Since(began) != time.Second || !p.Down() {
			t.Fatalf("down is %v after %v of silence", p.Down(), time.Since(began))
		}
		time.Sleep(3 * time.Second)
		if p.Heard(); !p.Alive() || p.Down() || <-down {
			t.Fatal("a frame did not revive the peer, or it was reported down twice")
		}
		time.Sleep(time.Millisecond)
		p.Exited()
		if began := time.Now(); !<-down || time.Since(began) != 0 {
			t.Fatalf("an exit was reported after %v", time.Since(began))
		}
	})
}

func TestOwnPauseIsNotSilence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		resumed := make(chan struct{})
		p, down := start(t, func(bool) { <-resumed })
		p.Heard()
		time.Sleep(time.Minute)
		close(resumed)
		time.Sleep(500 * time.Millisecond)
		if !p.Alive() || len(down) > 0 {
			t.Fatal("the pause of this process counted against its peer")
		}
	})
}

func TestForgottenPeerIsStillReportedDown(t *testing.T) {
	reported := false
	d := New(time.Hour, func(_ ids.NodeID, down bool) { reported = down })
	p, other := d.Add(2), d.Add(3)
	p.Heard()
	p.Exited()
	p.Forget()
	if d.check(); !reported || len(d.peers) != 1 || d.peers[0] != other {
		t.Errorf("reported: %v, peers: %v", reported, d.peers)
	}
}

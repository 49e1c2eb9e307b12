package intake

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
)

const mib = 1 << 20

// upload is a body and what was decided about it.
type upload struct {
	*Body
	admitted, evicted bool
}

func announce(s *Sender, bytes int64) *upload {
	u := &upload{}
	u.Body, u.admitted = s.Announce(bytes, func(admitted bool) {
		s.gate.mu.Lock()
		defer s.gate.mu.Unlock()
		u.admitted, u.evicted = u.admitted || admitted, u.evicted || !admitted
	})
	return u
}

// withGate runs f with 4 MiB for admitted bodies and 6 to 8 MiB of backlog. f returns all of its uploads.
func withGate(t *testing.T, f func(t *testing.T, g *Gate) []*upload) {
	synctest.Test(t, func(t *testing.T) {
		memory := budget.New(32 * mib)
		for _, u := range f(t, New(memory)) {
			u.Done()
		}
		if all, _ := memory.Usage(); all[budget.Writes].Granted != 0 {
			t.Errorf("%d bytes are still counted", all[budget.Writes].Granted)
		}
	})
}

func TestConnectionsTakeTurns(t *testing.T) {
	withGate(t, func(t *testing.T, g *Gate) (all []*upload) {
		busy := g.NewSender()
		for i := range 20 {
			if all = append(all, announce(busy, mib)); i < 4 {
				all[i].Complete()
			}
		}
		other := announce(g.NewSender(), mib)
		if other.admitted || all[4].admitted {
			t.Error("more than the share was admitted")
		}
		all[0].Done()
		all[1].Done()
		if synctest.Wait(); !other.admitted || all[5].admitted {
			t.Error("a body waits for all those of another connection")
		}
		return append(all, other)
	})
}

func TestOneConnectionGetsHalf(t *testing.T) {
	withGate(t, func(t *testing.T, g *Gate) (all []*upload) {
		s := g.NewSender()
		all = append(all, announce(s, mib), announce(s, mib), announce(s, mib), announce(g.NewSender(), 2*mib))
		if all[2].admitted || !all[3].admitted {
			t.Errorf("admitted: its third body %v, another connection's %v", all[2].admitted, all[3].admitted)
		}
		return all
	})
}

func TestBacklogIsShared(t *testing.T) {
	withGate(t, func(t *testing.T, g *Gate) (all []*upload) {
		all = append(all, announce(g.NewSender(), 5*mib)) // alone, it may exceed the share
		fill := func(s *Sender) (taken int64) {
			for ; ; taken += 32 << 10 {
				if all = append(all, announce(s, mib)); !all[len(all)-1].Receive(32 << 10) {
					return taken
				}
			}
		}
		first, second, third := fill(g.NewSender()), fill(g.NewSender()), fill(g.NewSender())
		if !all[0].admitted || first > 6*mib || second < mib || first+second+third > 8*mib {
			t.Errorf("the backlogs have %d, %d and %d bytes", first, second, third)
		}
		return all
	})
}

// TestEviction: a body that trickles in loses its memory to one that waits. One on a slow link does not.
func TestEviction(t *testing.T) {
	withGate(t, func(t *testing.T, g *Gate) []*upload {
		slow, trickling := announce(g.NewSender(), 2*mib), announce(g.NewSender(), 2*mib)
		waiting := announce(g.NewSender(), 4*mib)
		for range 30 {
			slow.Receive(40 << 10)
			trickling.Receive(100)
			time.Sleep(time.Second)
		}
		if synctest.Wait(); slow.evicted || !trickling.evicted || trickling.Complete() {
			t.Errorf("evicted: the slow body %v, the trickling one %v", slow.evicted, trickling.evicted)
		}
		slow.Complete() // and its call waits for a lock
		time.Sleep(patience + sweepEvery)
		if synctest.Wait(); slow.evicted || !waiting.admitted {
			t.Error("a call that takes long was evicted, or keeps others waiting")
		}
		return []*upload{slow, trickling, waiting}
	})
}

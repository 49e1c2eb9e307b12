package sequencer

import "testing"

// TestEarlyNumbers shows why a proof must not run beside the commit of the writes that took the numbers.
//
// The machine of the sequencer, which also leads range 1, is paused. Another sequencer serves, and a write to
// range 2 is acknowledged. When the machine continues, a new write to range 1 takes a number that no majority
// will prove. If the write was proposed before the proof, it is committed. Its client gets no answer. But the
// write lies in the past, below one that was acknowledged before it began.
func TestEarlyNumbers(t *testing.T) {
	for _, early := range []bool{false, true} {
		w := newWorld(1, laneRules{earlyNumbers: early}, true, true)
		w.elect(w.groups[0], 0, 1)
		w.elect(w.groups[1], 0, 2)
		w.elect(w.groups[2], 1, 2)
		w.settle(0, 1, 2)
		w.ask(w.groups[1].reps[0], true, nil)
		w.settle(0, 1, 2)
		w.nodes[0].paused = true
		w.elect(w.groups[0], 1, 2)
		w.settle(1, 2)
		for range 12 { // above the ceiling of the old epoch
			w.ask(w.groups[2].reps[1], true, nil)
			w.settle(1, 2)
		}
		acks := w.count.acks
		w.nodes[0].paused = false
		w.ask(w.groups[1].reps[0], true, nil)
		// Range 1 does not learn what happened to the placement group.
		for range 10 {
			w.exchange(0)
			w.replicate(w.groups[1], 0, 2)
		}
		t.Logf("early numbers %v: %q", early, w.viol)
		if acks < 5 || w.count.acks != acks || early != (w.viol != "") {
			t.Errorf("early numbers %v: %d writes acknowledged, then %d; broken: %q\n%s", early, acks, w.count.acks-acks, w.viol, w.trace)
		}
	}
}

// settle runs some nodes until they have no work left.
func (w *world) settle(nodes ...int) {
	for range 20 {
		for _, n := range nodes {
			w.tick(n)
			for _, g := range w.groups {
				for _, o := range nodes {
					w.replicate(g, n, o)
				}
				w.apply(g.reps[n])
				if g.id != 0 {
					w.prove(g, g.reps[n])
				}
			}
			if w.nodes[n].conn == nil || w.nodes[n].conn.to != w.leader(w.groups[0]) {
				w.breakConn(n)
				w.connect(n)
			}
			w.exchange(n)
		}
	}
}

// exchange carries a node's requests to the sequencer and the answers back.
func (w *world) exchange(n int) {
	w.sendNext(n)
	if c := w.nodes[n].conn; c != nil {
		w.arrive(c)
		w.flush(c.to)
		w.receive(c)
	}
	w.poll(n)
	for _, g := range w.groups[1:] {
		w.work(g.reps[n])
	}
}

package pipeline

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/storage"
)

func keyOf(k string) string { return string(ids.UserKey([]byte(k))) }

func holderOf(n uint64, locks ...lock) *preparedTxn {
	return &preparedTxn{party: party{attempt: ids.Attempt{Seq: n}, locks: locks}}
}

// busyPipeline has an appended batch that writes a and b, and an open one that overwrites b. One transaction holds
// k and [m,p), two share s, and two requests wait for k.
func busyPipeline() *Pipeline {
	pl := &Pipeline{txns: newTxnTable()}
	write := func(s *batch, key string, seq int64, rev ids.Revision) {
		w := eval.Write{Key: []byte(keyOf(key)), Version: storage.Version{Mod: rev, Create: 2, Value: []byte("v")}}
		s.items = append(s.items, item{seq: seq, result: eval.Result{Mutates: true, Writes: []eval.Write{w}}})
		pl.overlay.set(&w, seq)
	}
	pl.batches = []*batch{{appended: true}, {}}
	write(pl.batches[0], "a", 1, 10)
	write(pl.batches[0], "b", 2, 11)
	write(pl.batches[1], "b", 3, provisional(3))

	pl.txns.hold(holderOf(1, lock{span("k", ""), true}, lock{span("m", "p"), true}))
	pl.txns.hold(holderOf(2, lock{span("s", ""), false}))
	pl.txns.hold(holderOf(3, lock{span("s", ""), false}))
	for n := range uint64(2) {
		pl.txns.locks.wait(&waiter{party: party{age: ids.Age{Seq: n}, locks: []lock{{span("k", ""), true}}}})
	}
	return pl
}

func TestInvariants(t *testing.T) {
	releaseAll := func(pl *Pipeline) {
		for _, h := range pl.txns.prepared {
			pl.txns.release(h)
		}
	}
	first := ids.Attempt{Seq: 1}
	for i, c := range []struct {
		want   string
		change func(*Pipeline)
	}{
		{"<nil>", func(*Pipeline) {}},
		{"<nil>", func(pl *Pipeline) { pl.forgetApplied(0) }},
		{"lacks the unapplied write", func(pl *Pipeline) { delete(pl.overlay.keys, keyOf("a")) }},
		{"no batch writes", func(pl *Pipeline) { pl.batches = pl.batches[1:] }},
		{"differs from its last write", func(pl *Pipeline) { pl.batches = pl.batches[:1] }},
		{"differs from its last write", func(pl *Pipeline) { pl.overlay.keys[keyOf("a")].version.Mod = provisional(1) }},
		{"differs from its last write", func(pl *Pipeline) { pl.overlay.keys[keyOf("b")].version.Value = []byte("w") }},
		{"provisional revision", func(pl *Pipeline) { pl.batches[1].appended = true }},
		{"bytes, but holds", func(pl *Pipeline) { pl.overlay.bytes++ }},

		{"conflicting locks", func(pl *Pipeline) { pl.txns.hold(holderOf(4, lock{span("s", ""), true})) }},
		{"conflicting locks", func(pl *Pipeline) { pl.txns.hold(holderOf(4, lock{span("n", ""), false})) }},
		{"held locks: 2 locks", func(pl *Pipeline) { delete(pl.txns.prepared, first) }},
		{"missing from the index", func(pl *Pipeline) { pl.txns.locks.held.spans = nil }},
		{"indexed under", func(pl *Pipeline) { pl.txns.locks.held.points[keyOf("k")][0].span = span("l", "") }},
		{"empty entry", func(pl *Pipeline) { pl.txns.locks.held.points[keyOf("l")] = nil }},
		{"awaited locks: 1 locks", func(pl *Pipeline) { pl.txns.locks.waiters = pl.txns.locks.waiters[1:] }},
		{"not ordered by age", func(pl *Pipeline) { slices.Reverse(pl.txns.locks.waiters) }},
		{"<nil>", releaseAll},
		{"lost wakeup", func(pl *Pipeline) { releaseAll(pl); pl.txns.locks.freed = false }},
		{"<nil>", func(pl *Pipeline) {
			releaseAll(pl)
			pl.txns.locks.freed, pl.queue = false, []*Proposal{{waiter: &waiter{}}}
		}},
	} {
		pl := busyPipeline()
		c.change(pl)
		if got := fmt.Sprint(checkPipeline(pl)); !strings.Contains(got, c.want) {
			t.Errorf("case %d: got %s, want %s", i, got, c.want)
		}
	}
}

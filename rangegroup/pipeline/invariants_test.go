package pipeline

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/participant"
	"github.com/pontoon-kv/pontoon/storage"
)

func keyOf(k string) string { return string(ids.UserKey([]byte(k))) }

// busyPipeline has an appended batch that writes a and b, and an open one that overwrites b.
func busyPipeline() *Pipeline {
	pl := &Pipeline{txns: participant.New(1, participant.Deps{})}
	write := func(b *batch, key string, seq int64, rev ids.Revision) {
		w := eval.Write{Key: []byte(keyOf(key)), Version: storage.Version{Mod: rev, Create: 2, Value: []byte("v")}}
		b.items = append(b.items, item{seq: seq, result: eval.Result{Mutates: true, Writes: []eval.Write{w}}})
		pl.overlay.Set(&w, seq)
	}
	pl.batches = []*batch{{appended: true}, {}}
	write(pl.batches[0], "a", 1, 10)
	write(pl.batches[0], "b", 2, 11)
	write(pl.batches[1], "b", 3, provisional(3))
	return pl
}

func TestInvariants(t *testing.T) {
	first := func(pl *Pipeline, batch int) *eval.Write { return &pl.batches[batch].items[0].result.Writes[0] }
	for i, c := range []struct {
		want   string
		change func(*Pipeline)
	}{
		{"<nil>", func(*Pipeline) {}},
		{"<nil>", func(pl *Pipeline) { pl.forgetApplied(0, nil) }},
		{"lacks the unapplied write", func(pl *Pipeline) { pl.overlay.Drop(first(pl, 0), 1) }},
		{"no batch writes", func(pl *Pipeline) { pl.batches = pl.batches[1:] }},
		{"differs from its last write", func(pl *Pipeline) { pl.batches = pl.batches[:1] }},
		{"differs from its last write", func(pl *Pipeline) { first(pl, 0).Version.Mod++ }},
		{"differs from its last write", func(pl *Pipeline) { first(pl, 1).Version.Value = []byte("w") }},
		{"provisional revision", func(pl *Pipeline) { pl.batches[1].appended = true }},
	} {
		pl := busyPipeline()
		c.change(pl)
		if got := fmt.Sprint(checkPipeline(pl)); !strings.Contains(got, c.want) {
			t.Errorf("case %d: got %s, want %s", i, got, c.want)
		}
	}
}

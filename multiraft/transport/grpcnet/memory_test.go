package grpcnet

import (
	"testing"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
)

// TestQueuedRepliesTakeMemory: large replies hold memory of pieces until they are sent, or their stream ends.
func TestQueuedRepliesTakeMemory(t *testing.T) {
	memory := budget.New(16 << 20)
	in := &inbound{ctx: t.Context(), t: &Transport{cfg: Config{ReplyQueueBytes: 1 << 30}}}
	in.mu.memory = memory.Hold(budget.Pieces, budget.Flow{}, 0)
	for range 2 {
		in.queue(outReply{payload: make([]byte, 1<<20)})
	}
	if memory.Has(budget.Pieces, 512<<10) {
		t.Error("more may be read while the queue has all of the memory")
	}
	if in.takeReplies(nil); !memory.Has(budget.Pieces, 512<<10) {
		t.Error("a reply that was sent keeps its memory")
	}
	in.end()
	if all, _ := memory.Usage(); all[budget.Pieces].Granted != 0 {
		t.Errorf("%d bytes are counted after the stream has ended", all[budget.Pieces].Granted)
	}
}

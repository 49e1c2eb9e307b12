package txn

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/decider"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
)

// evaluatedBatch returns the parts of a batch whose members each write a key in the first range and one in the second. A value
// is its key, padded to a size.
func evaluatedBatch(t *testing.T, w *world, anchor []byte, members, size int) []*part {
	f := &flight{anchor: anchor}
	for i := range members {
		txn := putKeys("", fmt.Sprint("b", i), fmt.Sprint("q", i))
		for _, op := range txn.Success {
			put := op.GetRequestPut()
			put.Value = []byte(string(put.Key) + strings.Repeat(".", size-len(put.Key)))
		}
		f.members = append(f.members, &member{t: &transaction{op: txn, plan: eval.PlanOf(txn)}})
	}
	batch := newBatcher(w.nodes[1].svc).newBatch(f)
	defer batch.memory.Grant.Done()
	parts, err := layOut(t.Context(), w.nodes[1], &batch.plan)
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range parts {
		p.reply.Observations = make([]*pontoonpb.Observation, len(p.observe))
	}
	if _, err := newAttempt(batch, 0, parts).effects(t.Context(), 1); err != nil {
		t.Fatal(err)
	}
	return parts
}

func TestStagedValues(t *testing.T) {
	firstRange := ids.UserKey([]byte("b0"))
	for name, tc := range map[string]struct {
		anchor        []byte
		members, size int
		wantInCommit  int
	}{
		"a large batch of the placement group": {decider.Anchor, 40, 256, 0},
		"a small one":                          {decider.Anchor, 20, 256, 40},
		"a small one with large values":        {decider.Anchor, 2, 1024, 0},
		"a large batch of a range":             {firstRange, 40, 256, 80},
		"one with large values":                {firstRange, 40, 1024, 40},
	} {
		t.Run(name, func(t *testing.T) {
			loaded(t, time.Millisecond, func(t *testing.T, w *world) {
				inCommit := 0
				for _, p := range evaluatedBatch(t, w, tc.anchor, tc.members, tc.size) {
					p.referToStaged()
					for _, write := range p.effects.Writes {
						value := write.Value
						if write.Staged > 0 {
							value = p.staged[write.Staged-1]
						}
						if !bytes.Equal(bytes.TrimRight(value, "."), ids.EtcdKey(write.Key)) {
							t.Errorf("%s gets the value %.10q", ids.KeyString(write.Key), value)
						}
						if write.Value != nil {
							inCommit++
						}
					}
				}
				if inCommit != tc.wantInCommit {
					t.Errorf("the Commit has %d values, want %d", inCommit, tc.wantInCommit)
				}
			})
		})
	}
}

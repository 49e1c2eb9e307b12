package txn

import (
	"context"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"google.golang.org/protobuf/proto"
)

const (
	// A member's weight is the size of its request, but at least keyWeight for each key.
	keyWeight       = 512
	memberWeightMax = 128 << 10
)

// member is a transaction that may share an attempt.
type member struct {
	t         *transaction
	prepare   context.Context // done once it must not start another attempt
	deadline  time.Time       // of prepare
	weight    int
	readsSpan bool
	declined  bool      // guarded by batcher.mu: the placement group will not decide it
	turn      chan turn // capacity 1
	track     *track    // guarded by batcher.mu
}

// turn is sent to a waiting member: its result from a batch, or the order to run alone or to queue again.
type turn struct {
	attemptResult
	alone  bool
	again  bool    // its batch has left it out, or its ranges may have changed or be stuck
	flight *flight // if alone: the flight to end (land) after the first attempt; may be nil
	timing *timing // the timings of the batch that executed the member
}

func failedTurn(err error) turn { return turn{err: err} }

// takeTurn returns once a batch has executed the transaction, or it has to run alone.
func (t *transaction) takeTurn(ctx, prepare context.Context) turn {
	for {
		m := newMember(prepare, t)
		if t.batcher = nil; m == nil {
			return turn{alone: true}
		}
		t.batcher = t.s.batcherFor(t.ranges)
		if got := t.batcher.await(ctx, m); !got.again {
			return got
		}
		if err := t.awaitRanges(prepare, t.plan.Writes, t.plan.Reads); err != nil || prepare.Err() != nil {
			return failedTurn(t.timeUp(ctx, err))
		}
	}
}

// newMember returns nil for a transaction that has to run alone.
func newMember(prepare context.Context, t *transaction) *member {
	keys := len(t.plan.Reads) + len(t.plan.Writes)
	weight := max(proto.Size(t.op), keyWeight*keys)
	if !t.mayBatch(weight) {
		return nil
	}
	deadline, _ := prepare.Deadline()
	return &member{
		t: t, prepare: prepare, deadline: deadline, weight: weight, readsSpan: hasWideSpan(t.plan.Reads), turn: make(chan turn, 1),
	}
}

// keyLocks counts the readers and writers of keys. A span counts as its first key: a conflict that is missed here is
// resolved by the range's locks.
type keyLocks map[string]struct{ readers, writers int }

// add adds the keys of a member, or removes them if n is -1.
func (l keyLocks) add(m *member, n int) {
	count := func(spans []ids.Span, readers, writers int) {
		for _, s := range spans {
			c := l[string(s.Start)]
			if c.readers, c.writers = c.readers+readers, c.writers+writers; c.readers+c.writers == 0 {
				delete(l, string(s.Start))
			} else {
				l[string(s.Start)] = c
			}
		}
	}
	count(m.t.plan.Reads, n, 0)
	count(m.t.plan.Writes, 0, n)
}

func (l keyLocks) conflicts(m *member) bool {
	written := func(s ids.Span) bool { return l[string(s.Start)].writers > 0 }
	locked := func(s ids.Span) bool { _, ok := l[string(s.Start)]; return ok }
	return slices.ContainsFunc(m.t.plan.Reads, written) || slices.ContainsFunc(m.t.plan.Writes, locked)
}

package rangegroup

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// confirmOne asks ConfirmAll for one claim, and answers the exchange after a delay. The worker does not run.
func (w *pipelineWorld) confirmOne(exchange time.Duration) <-chan error {
	w.h.register(w.r).Seal()
	result := make(chan error, 2)
	w.h.ConfirmAll(&pontoonpb.ConfirmCall{Items: []*pontoonpb.ConfirmItem{{RangeId: 3, Generation: 1}}},
		func(_ int, _ Claim, err error) { result <- err })
	if len(w.seq.joins) > 0 {
		time.Sleep(exchange)
		w.seq.answer(nil, 1)
	}
	return result
}

// busyLeader returns a leader with a write in flight, whose claims need its worker.
func busyLeader(t *testing.T) *pipelineWorld {
	w := idleLeader(t)
	w.send(&pb.PutRequest{Key: []byte("a")})
	w.seq.answer(nil, 1)
	w.r.process(w.g)
	return w
}

// TestConfirmAllStuck: a blocked worker delays one batch briefly, and later ones not at all.
func TestConfirmAllStuck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := busyLeader(t)
		expect := func(wait time.Duration, target any) <-chan error {
			t.Helper()
			result := w.confirmOne(0)
			time.Sleep(wait)
			if synctest.Wait(); len(result) == 0 {
				t.Fatalf("no result after %v", wait)
			}
			if err := <-result; !errors.As(err, target) {
				t.Fatalf("got %v, want %T", err, target)
			}
			return result
		}
		first := expect(pace.PatienceMin, new(*ids.UnavailableError))
		expect(0, new(*ids.UnavailableError))
		time.Sleep(stuckMax)
		expect(0, new(*ids.NotLeaderError))

		w.r.process(w.g)
		result := w.confirmOne(0)
		w.r.process(w.g)
		if err := <-result; err != nil || len(first) > 0 {
			t.Errorf("after the worker has run: error %v, and %d more results of the first batch", err, len(first))
		}
	})
}

// TestConfirmAllSlow: a worker that is as slow as the rest of the node is not stuck.
func TestConfirmAllSlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const slow = 4 * pace.PatienceMin
		w := busyLeader(t)
		for _, exchange := range []time.Duration{slow, 0} { // the second time, only the earlier wait shows the load
			result := w.confirmOne(exchange)
			time.Sleep(slow)
			w.r.process(w.g)
			if err := <-result; err != nil {
				t.Errorf("after an exchange of %v: %v", exchange, err)
			}
		}
	})
}

// TestConfirmAllBarred: a leader that was idle stops claiming when a recovery is about to rebuild its range.
func TestConfirmAllBarred(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := idleLeader(t)
		w.h.doomed = func(*ids.Descriptor) bool { return true }
		result := w.confirmOne(0)
		w.r.process(w.g)
		if err := <-result; !errors.As(err, new(*ids.NotLeaderError)) {
			t.Errorf("got %v, want a NotLeaderError", err)
		}
	})
}

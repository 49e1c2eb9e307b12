package rangegroup

import (
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
)

// newStuckWorld returns a world in which a key of lease 7 stays locked.
func newStuckWorld(t *testing.T) (w *leaseWorld, key *pontoonpb.KeySpan) {
	w = newPolicyWorld(t)
	w.grants(7, 1, 60)
	w.do(3, leasePutOf("k1", 7))
	w.mark(7, 1, false)
	w.do(3, w.prepareRevoke(3, 1, 7, 1))
	return w, wire.SpanToProto(span("k1", ""))
}

// TestBlockedSettlesExpire: readers of a locked key must not use up the inbox that other keys need.
func TestBlockedSettlesExpire(t *testing.T) {
	w, key := newStuckWorld(t)
	settle := w.begins(3, &pontoonpb.SettleRequest{Spans: []*pontoonpb.KeySpan{key}, At: 1 << 40})
	w.rangeAt(3).leader().host.wait(6 * time.Second)
	w.do(3, putOf("k2", ""))
	if settle.answers != 1 || !ids.Retryable(settle.err) {
		t.Errorf("%d responses, error %v; want a retryable error", settle.answers, settle.err)
	}
}

func TestListingWaitsOnlyForItsKeys(t *testing.T) {
	w, key := newStuckWorld(t)
	for lease, want := range map[int64]int{7: 0, 8: 1} {
		if got := w.begins(3, &pontoonpb.LeaseKeysRequest{Id: lease, Incarnation: 1, Span: key}); got.answers != want {
			t.Errorf("lease %d: %d responses, want %d", lease, got.answers, want)
		}
	}
}

func TestSplitDoesNotWaitForStuckLock(t *testing.T) {
	w, _ := newStuckWorld(t)
	w.rangeAt(3).leader().host.wait(stuckLockAge)
	split := w.begins(3, &pontoonpb.SplitRequest{Generation: 1, Key: ids.UserKey([]byte("k5")), NewRange: 9})
	if split.err == nil || !strings.Contains(split.err.Error(), "hold locks") {
		t.Errorf("%d responses, error %v; want an immediate rejection", split.answers, split.err)
	}
}

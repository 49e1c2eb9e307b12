package snapshot

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
)

// TestOtherSnapshotsHideNoRefusal: a replica whose snapshot never fits is given up, even if most of its retries have to wait
// for the snapshots of other ranges. Waiting alone is no reason to give it up.
func TestOtherSnapshotsHideNoRefusal(t *testing.T) {
	longtest.SlowUnderRace(t)
	synctest.Test(t, func(t *testing.T) {
		const reserve = 5 << 20
		p := newPair(t)
		p.free.Store(reserve + (rangeMiB-1)<<20) // range 3 never fits
		refuse := func() {
			if err := <-p.start(Job{Range: 3}); err == nil || !LacksSpace(err) {
				t.Fatalf("a snapshot that does not fit: %v", err)
			}
			synctest.Wait()
		}
		refuse()
		for range 3 {
			time.Sleep(crampedAfter / 2)
			other := p.start(Job{Range: 4, Bytes: 2 << 20})
			time.Sleep(time.Second)
			if err := <-p.start(Job{Range: 3}); err == nil || !Busy(err) {
				t.Fatalf("beside another snapshot: %v", err)
			}
			if err := <-other; err != nil {
				t.Fatal(err)
			}
			synctest.Wait() // the receiver responds before it frees its slot
		}
		if cramped := p.cramped(); len(cramped) > 0 {
			t.Errorf("after one refusal, %v are given up", cramped)
		}
		refuse()
		if cramped := p.cramped(); len(cramped) != 1 {
			t.Errorf("after refusals for more than a minute, %v are given up", cramped)
		}
	})
}

// TestOnlyFittingSnapshotEndsRefusals: other failures say nothing about the size of a snapshot.
func TestOnlyFittingSnapshotEndsRefusals(t *testing.T) {
	broken := errors.New("the sender timed out")
	for _, tc := range []struct {
		name      string
		misjudged bool // the earlier snapshot was admitted, and then did not fit
		claimed   int64
		err       error
		ends      bool
	}{
		{name: "installed", misjudged: true, claimed: 1, ends: true},
		{name: "queued", err: errTooMany},
		{name: "failed before its admission", err: broken},
		{name: "admitted", claimed: 1, err: broken, ends: true},
		{name: "admitted by a wrong estimate", misjudged: true, claimed: 1, err: broken},
	} {
		r := NewReceiver(newEnv(t), nil, nil)
		in := &incoming{header: Header{To: 2, State: testState()}, claimed: tc.claimed}
		r.mu.Lock()
		r.mu.rejected[in.header.State.Descriptor.ID] = rejection{replica: 2, retried: time.Now(), misjudged: tc.misjudged}
		r.noteSpaceLocked(in, tc.err)
		r.mu.Unlock()
		if ended := len(r.Refusals()) == 0; ended != tc.ends {
			t.Errorf("%s: the series has ended: %v", tc.name, ended)
		}
		r.Close()
	}
}

package rangegroup

import (
	"context"
	"errors"
	"math"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
)

// TestRetention: history stays for a while after a compaction, unless a node is full.
func TestRetention(t *testing.T) {
	full := false
	h := &Host{cfg: Config{Retention: 5 * time.Minute}, full: func() bool { return full }}
	c := &collector{h: h}
	if keep, isFull := c.retention(); keep != 5*time.Minute || isFull {
		t.Errorf("with room: %v, %v", keep, isFull)
	}
	h.collecting.Add(1)
	if keep, soon := c.retention(); keep != fullRetention || !soon {
		t.Errorf("while a client waits until history is gone: %v, %v", keep, soon)
	}
	h.collecting.Add(-1)
	full = true
	if keep, isFull := c.retention(); keep != fullRetention || !isFull {
		t.Errorf("without room: %v, %v", keep, isFull)
	}
}

// TestFloorExpiry: a floor expires with time, or when the node has since written a quarter of its room. It always gets the
// grace period, and what was written before it does not count.
func TestFloorExpiry(t *testing.T) {
	const keep, before = 5 * time.Minute, 1 << 30
	for _, tc := range []struct {
		name             string
		age              time.Duration
		written          uint64
		room             int64
		expired, settled ids.Revision
	}{
		{name: "new", age: time.Second, room: 1000},
		{name: "new, without room", age: time.Second, written: 1000},
		{name: "idle", age: keep - 1, room: 1000, settled: 7},
		{name: "old", age: keep, room: 1000, expired: 7, settled: 7},
		{name: "less than a quarter written", age: time.Minute, written: 249, room: 1000, settled: 7},
		{name: "a quarter written", age: readGrace, written: 250, room: 1000, expired: 7, settled: 7},
		{name: "another program has taken the room", age: readGrace, expired: 7, settled: 7},
		{name: "unlimited room", age: time.Minute, written: 1 << 50, room: math.MaxInt64, settled: 7},
	} {
		var floors floorHistory
		floors.advance(seenFloor{at: time.Hour, written: before, floor: 7}, keep, tc.room)
		now := seenFloor{at: time.Hour + tc.age, written: before + tc.written, floor: 9} // 9 has just been compacted
		if expired, settled := floors.advance(now, keep, tc.room); expired != tc.expired || settled != tc.settled {
			t.Errorf("%s: expired %d and settled %d, want %d and %d", tc.name, expired, settled, tc.expired, tc.settled)
		}
	}
}

func TestIsCollected(t *testing.T) {
	fromRelease := &ids.UnavailableError{Range: 3, Reason: "revision 5 has been garbage-collected; the oldest available is 8"}
	if !IsCollected(errCollected(3, 5, 8)) || !IsCollected(fromRelease) {
		t.Error("the error of this release or of 0.8.0 is not recognized")
	}
	if IsCollected(&ids.UnavailableError{Range: 3, Reason: "no quorum"}) || IsCollected(nil) {
		t.Error("another result counts as removed history")
	}
}

// TestAwaitCollected: what a floor lets go counts as there until it was removed, not only until the range
// has heard of it.
func TestAwaitCollected(t *testing.T) {
	w := newFeedWorld(t, 1)
	owes := func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Millisecond)
		defer cancel()
		return errors.Is(w.h.AwaitCollected(ctx, 8), context.DeadlineExceeded)
	}
	w.entry(logentry.Header{Kind: logentry.Writes, First: 5, Last: 5}, nil)
	w.entry(logentry.Header{Kind: logentry.Writes, First: 6, Last: 6}, nil)
	if !owes() {
		t.Error("a range that has not heard of the floor")
	}
	w.entry(logentry.Header{Kind: logentry.Floor, Last: 8}, nil)
	if !owes() {
		t.Error("a range that has heard of the floor, and has removed nothing")
	}
	for r, owed := w.h.gc.next(); r != nil; r, owed = w.h.gc.next() {
		w.h.gc.remove(r, owed)
	}
	w.r.process(w.g)
	if owes() {
		t.Error("a range that has removed what it could")
	}
}

package snapshot

import (
	"context"
	"crypto/rand"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

func TestReplayEncoding(t *testing.T) {
	want := Replay{Bytes: 300, ForQuorum: true}
	const encoded = "\x01\xac\x02"
	if got := string(want.Encode()); got != encoded {
		t.Errorf("%+v is encoded as %q", want, got)
	}
	if got, ok := DecodeReplay([]byte(encoded + "a later field")); !ok || got != want {
		t.Errorf("got %+v, %t", got, ok)
	}
	for _, bad := range []string{"", "\x01", "\x01\xac", string(Replay{Bytes: -1}.Encode())} {
		if got, ok := DecodeReplay([]byte(bad)); ok {
			t.Errorf("%q is decoded as %+v", bad, got)
		}
	}
}

// replayOf returns a small append of a replay that needs about some MiB of disk space.
func replayOf(id ids.RangeID, neededMiB int64) Append {
	return Append{Range: id, Replica: 2, Bytes: 1 << 10, Rest: Replay{Bytes: neededMiB << 20 / 2}, Commit: 99}
}

func (p *pair) expect(t *testing.T, what string, a Append, want Admission) {
	t.Helper()
	if got := p.receiver.AdmitReplay(a); got != want {
		t.Errorf("%s: the admission is %d, want %d", what, got, want)
	}
	listed := false
	for _, r := range p.receiver.Refusals() {
		listed = listed || r.Range == a.Range
	}
	if listed != (want == Refused) {
		t.Errorf("%s: the refusals are %+v", what, p.receiver.Refusals())
	}
}

// TestReplaysTakeTurns: replays and snapshots share the spare space, here 10 MiB.
func TestReplaysTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.free.Store(15 << 20)
		p.expect(t, "too large", replayOf(3, 11), Refused)
		p.expect(t, "the first", replayOf(3, 7), Admitted)
		p.expect(t, "one that fits beside it", replayOf(4, 2), Admitted)
		p.expect(t, "one that does not", replayOf(5, 7), Queued)
		if err := <-p.start(Job{Range: 5}); err == nil || !Busy(err) {
			t.Errorf("a snapshot beside the replays: %v", err)
		}
		time.Sleep(2 * claimLife)
		p.expect(t, "after the others", replayOf(5, 7), Admitted)
	})
}

// TestQuorumOvertakesReplays: a follower that stays behind in one range does not keep another from its quorum.
func TestQuorumOvertakesReplays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.free.Store(15 << 20)
		forQuorum := func(a Append) Append {
			a.Rest.ForQuorum = true
			return a
		}
		p.expect(t, "the slow one", replayOf(3, 9), Admitted)
		p.expect(t, "one whose range has quorum", replayOf(4, 8), Queued)
		p.expect(t, "once it has not", forQuorum(replayOf(4, 8)), Admitted)
		p.expect(t, "the slow one, afterwards", replayOf(3, 9), Queued)
		p.expect(t, "another one for quorum", forQuorum(replayOf(5, 8)), Queued)

		time.Sleep(2 * claimLife)
		p.expect(t, "the slow one, alone", replayOf(3, 9), Admitted)
		p.expect(t, "it falls further behind", replayOf(3, 50), Admitted)
		if err := <-p.start(Job{Range: 5, ForQuorum: true}); err != nil {
			t.Errorf("a snapshot for quorum: %v", err)
		}
	})
}

// TestEndlessReplayHidesNoRefusal: what does not fit alone waits for the end of another replay, but not forever.
func TestEndlessReplayHidesNoRefusal(t *testing.T) {
	longtest.SlowUnderRace(t)
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.free.Store(15 << 20)
		for range crampedAfter / claimLife {
			p.expect(t, "the endless one", replayOf(3, 7), Admitted)
			p.expect(t, "too large, at first", replayOf(4, 12), Queued)
			time.Sleep(claimLife)
		}
		p.expect(t, "too large, in the end", replayOf(4, 12), Refused)
		p.expect(t, "one that fits alone", replayOf(5, 7), Queued)
	})
}

// TestReplacementMustFit: a leader is not asked for a snapshot that would be refused too.
func TestReplacementMustFit(t *testing.T) {
	longtest.SlowUnderRace(t)
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.free.Store(15 << 20)
		if got := p.receiver.ReplacementBytes(replayOf(3, 50)); got != 10<<20 {
			t.Errorf("a snapshot may take %d bytes, but 10 MiB are spare", got)
		}
		small := replayOf(3, 2)
		if got := p.receiver.ReplacementBytes(small); got != small.NeededBytes() {
			t.Errorf("a snapshot may take %d bytes, but the replay only %d", got, small.NeededBytes())
		}
	})
}

// TestReplayLeavesWorkingSpace: only a replay for quorum begins in the reserve, and none takes the engine's working space.
func TestReplayLeavesWorkingSpace(t *testing.T) {
	longtest.SlowUnderRace(t)
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		working := uint64(p.receiver.env.Engine.IO.WorkingBytes)
		a := replayOf(3, 6)
		p.free.Store(working + uint64(a.NeededBytes()))
		p.expect(t, "the range has quorum", a, Refused)
		a.Rest.ForQuorum = true
		p.expect(t, "it has not", a, Admitted)
		p.free.Store(working + 1<<20)
		p.expect(t, "other files have grown", a, Admitted)
		p.free.Store(working)
		p.expect(t, "only the working space is left", a, Refused)
		p.free.Add(uint64(p.receiver.Refusals()[0].LacksBytes))
		p.expect(t, "with the missing space", a, Admitted)
	})
}

// TestRetryOutlastsDefragmentation: a snapshot fits only while no defragmentation runs, and refusals of another range
// keep asking for one.
func TestRetryOutlastsDefragmentation(t *testing.T) {
	longtest.SlowUnderRace(t)
	synctest.Test(t, func(t *testing.T) {
		const enough, tooLittle = 15 << 20, 1 << 20
		p := newPair(t)
		var passes atomic.Int32
		p.receiver.compact = func(context.Context) error {
			passes.Add(1)
			p.free.Store(tooLittle)
			time.Sleep(2 * freeEvery)
			p.free.Store(enough)
			return nil
		}
		refuse := func(d time.Duration) {
			for range d / time.Second {
				p.receiver.AdmitReplay(replayOf(4, 50))
				time.Sleep(time.Second)
			}
		}
		p.free.Store(tooLittle)
		refuse(3*freeEvery - 2*time.Second) // the next one is due during the snapshot
		done := p.start(Job{Range: 3})
		refuse(4 * time.Second)
		if err := <-done; err != nil || passes.Load() != 1 {
			t.Errorf("after %d defragmentations: %v", passes.Load(), err)
		}
		synctest.Wait()
		refuse(time.Second)
		if passes.Load() != 2 {
			t.Errorf("after the snapshot, %d defragmentations have begun", passes.Load())
		}
	})
}

// reserveForDeletion stores 16 MiB of keys, and reserves the space to delete them.
func reserveForDeletion(t *testing.T, e *storage.Engine) {
	const keys = 16 << 10
	writes := storage.NewWriteSet()
	defer writes.Release()
	key := make([]byte, 1<<10)
	for range keys {
		rand.Read(key)
		writes.PutVersion(ids.UserKey(key), &storage.Version{Mod: 2, Create: 2, Version: 1})
	}
	b := e.NewBatch()
	defer b.Close()
	if err := errors.Join(b.ApplyWrites(writes.Bytes()), b.Commit(false), e.Flush(), e.Deletion.Reserve()); err != nil {
		t.Fatal(err)
	}
	e.FollowSpace(keys)
}

// TestQuorumTakesDeletionReserve: only a range without quorum may use the space that is reserved for deleting the keys.
func TestQuorumTakesDeletionReserve(t *testing.T) {
	longtest.SlowUnderRace(t)
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.free.Store(1 << 30)
		reserveForDeletion(t, p.receiver.env.Engine)
		p.free.Store(15 << 20)
		replay := replayOf(3, 2)
		p.expect(t, "a replay whose range has quorum", replay, Refused)
		replay.Rest.ForQuorum = true
		if got := p.receiver.AdmitReplay(replay); got != Admitted {
			t.Errorf("the admission of a replay for quorum is %d", got)
		}
		if err := <-p.start(Job{Range: 5}); err == nil || !LacksSpace(err) {
			t.Errorf("a snapshot whose range has quorum: %v", err)
		}
		if err := <-p.start(Job{Range: 4, ForQuorum: true}); err != nil {
			t.Errorf("a snapshot for quorum: %v", err)
		}
	})
}

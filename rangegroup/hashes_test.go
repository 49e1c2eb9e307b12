package rangegroup

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	"github.com/pontoon-kv/pontoon/rangegroup/unfinished"
	"github.com/pontoon-kv/pontoon/storage"
)

func TestChecksShareAHash(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c checks
		join := func(why string, generation ids.Generation, slowly bool, want uint64) {
			t.Helper()
			if got := c.join(generation, slowly); got != want {
				t.Errorf("%s: joined the hash at %d, want %d", why, got, want)
			}
		}
		c.expect(5, 1, true)
		join("both in the background", 1, true, 5)
		join("somebody waits", 1, false, 0)
		c.expect(6, 1, false)
		if err := c.unwanted(c.at(5)); err != errHashSuperseded {
			t.Errorf("the background hash: %v", err)
		}
		join("both are awaited", 1, false, 6)
		join("the running one is faster", 1, true, 6)
		join("the range has changed", 2, false, 0)
		time.Sleep(hashAbandonAfter + 1)
		join("abandoned", 1, false, 0)
		c.expect(7, 1, false)
		close(c.at(7).taken)
		join("finished", 1, false, 0)
	})
}

// TestCheckInterruptsRestingHash: a check that somebody waits for does not wait for the rest of one in the background.
func TestCheckInterruptsRestingHash(t *testing.T) {
	for slowly, want := range map[bool]error{false: errHashSuperseded, true: nil} {
		synctest.Test(t, func(t *testing.T) {
			var c checks
			c.expect(5, 1, true)
			job := diskio.New().Begin(diskio.Scan)
			time.Sleep(1500 * time.Millisecond) // a stall, which counts as work
			time.AfterFunc(time.Millisecond, func() { c.expect(6, 1, slowly) })
			began := time.Now()
			err := c.pause(t.Context(), c.at(5), job)
			if rest := time.Since(began); err != want || (rest > time.Millisecond) != slowly {
				t.Errorf("the next check has slowly=%v: rested for %v: %v", slowly, rest, err)
			}
		})
	}
}

func TestLeaderJoinsRunningCheck(t *testing.T) {
	w := newUnprovenWorld(t, true)
	index := w.r.applied.Index
	w.r.checks.expect(index, 1, false)
	for _, running := range []bool{true, false} {
		if !running {
			close(w.r.checks.at(index).taken)
		}
		last, check := w.g.last(), w.send(&pontoonpb.CheckRequest{Generation: 1})
		w.r.process(w.g)
		reply, _ := check.resp.(*pontoonpb.ChangeReply)
		if check.err != nil || (reply.GetIndex() == index) != running || (w.g.last() == last) != running {
			t.Errorf("running=%v: %+v, and the log has grown by %d", running, check, w.g.last()-last)
		}
	}
}

// TestHashRunsWhileWanted holds a hash back behind an earlier one, for longer than any timeout.
func TestHashRunsWhileWanted(t *testing.T) {
	for _, polled := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			w := newPipelineWorld(t, 1)
			w.h.register(w.r)
			defer w.h.replicas.Wait()
			const chunks = 4
			for rev := ids.Revision(2); rev < 2+2*chunks; rev++ { // half of them become garbage
				w.entry(logentry.Header{Kind: logentry.Writes, First: rev, Last: rev},
					map[string]storage.Version{fmt.Sprint(rev / 2): live(rev, 0, strings.Repeat("v", hashChunkBytes))})
			}
			w.entry(logentry.Header{Kind: logentry.Floor, Last: 20}, nil)
			w.storeLog()
			w.r.checks.expect(1, 1, false)
			earlier := w.r.checks.at(1)
			w.g.append([]byte{byte(logentry.Check), 0})
			w.storeLog()
			w.commitSome(1)
			index := w.g.last()
			for began := time.Now(); time.Since(began) < 3*hashAbandonAfter; time.Sleep(time.Second) {
				if !polled {
					continue
				}
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				if _, _, err := w.h.Hash(ctx, w.r.id, index); !errors.As(err, new(*unfinished.Error)) {
					t.Errorf("while an earlier hash runs: %v", err)
				}
				cancel()
			}
			close(earlier.taken)
			<-w.r.checks.at(index).taken
			_, _, err := w.h.Hash(t.Context(), w.r.id, index)
			if read := w.r.checks.read.Load(); polled && (err != nil || read < 2*chunks) || !polled && (err != errHashAbandoned || read > 1) {
				t.Errorf("polled=%v: read %d chunks: %v", polled, read, err)
			}
		})
	}
}

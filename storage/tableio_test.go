package storage

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// sometimesSlow is a file of which one read in every takes 50 ms.
type sometimesSlow struct {
	vfs.File
	every int64
}

func (f sometimesSlow) ReadAt(p []byte, off int64) (int, error) {
	if off%f.every == 0 {
		time.Sleep(50 * time.Millisecond)
	}
	return len(p), nil
}

// Hits in the page cache do not hide a slow disk, and rare preemptions do not look like one.
func TestReadLatencyIgnoresHits(t *testing.T) {
	for every, want := range map[int64]time.Duration{1: 50 * time.Millisecond, 100: 50 * time.Millisecond, 500: 0} {
		synctest.Test(t, func(t *testing.T) {
			e := openTest(t, vfs.NewMem())
			defer e.Close()
			r := &tableReader{File: sometimesSlow{every: every}, d: e.disk, fd: vfs.InvalidFd}
			for off := range 100 * every {
				must(r.ReadAt(nil, off))
			}
			if got := e.IO.Latency().Read; got != want || e.IO.Cold() != (want > 0) {
				t.Errorf("one slow read in %d: latency %v, expected %v; cold is %v", every, got, want, e.IO.Cold())
			}
		})
	}
}

func TestWriteLimitsFollowL0(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := openTest(t, vfs.NewMem())
		defer e.Close()
		synctest.Wait()
		e.compactions.mu.Lock()
		e.compactions.held = true
		e.compactions.mu.Unlock()
		check := func(depth ids.Revision) {
			time.Sleep(time.Second)
			small, bulk := e.IO.WriteLimits(0, false)
			if bulk > 0 != (depth >= 8) || small > 0 != (depth >= 12) || e.IO.NearStall() != (depth >= 21) {
				t.Errorf("at %d sublevels: limits %v and %v, near a stall: %v", depth, small, bulk, e.IO.NearStall())
			}
		}
		for rev := ids.Revision(1); rev <= 21; rev++ {
			put(t, e, "a", rev, nil)
			put(t, e, "z", rev, nil)
			must(0, e.Flush())
			check(rev)
		}
		e.compactions.release()
		check(0)
	})
}

package storage

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/testing/diskmodel"
)

func TestProbeMeasuresIdleDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ms = time.Millisecond
		model, sync := diskmodel.New(diskmodel.Options{}), 3*ms
		e, err := Open(Config{Dir: "/d", FS: model.Wrap(vfs.NewMem()), CacheBytes: 1, SyncDelay: func() { time.Sleep(sync) }})
		if err != nil {
			t.Fatal(err)
		}
		defer e.Close()
		if err := e.Flush(); err != nil {
			t.Fatal(err)
		}
		for _, step := range []struct{ read, probed time.Duration }{{ms, 4000 * ms}, {50 * ms, 1500 * ms}, {0, 1500 * ms}} {
			time.Sleep(5 * time.Second) // the previous samples are stale, but have not expired
			model.SetSpeed(diskmodel.Speed{Read: step.read})
			began := time.Now()
			e.IO.Probe(t.Context(), func() bool { return time.Since(began) < step.probed })
			if h := e.IO.Health(); h.Read != step.read || h.Sync != 3*ms || e.IO.Cold() {
				t.Errorf("reads take %v and syncs 3ms: got %+v, cold: %v", step.read, h, e.IO.Cold())
			}
		}

		model.SetSpeed(diskmodel.Speed{Read: time.Minute})
		done := make(chan error)
		go func() { _, _, err := e.GetNodeValue(formatName); done <- err }()
		time.Sleep(5 * time.Second)
		if h := e.IO.Health(); h.Read != 5*time.Second {
			t.Errorf("a read has hung for 5s: got %+v", h)
		}
		model.SetSpeed(diskmodel.Speed{})
		if err := <-done; err != nil || e.IO.Health().Read != 0 {
			t.Errorf("after the read: %v, %+v", err, e.IO.Health())
		}

		sync = 10 * time.Second
		go func() { _ = e.sync(); done <- e.sync() }()
		for time.Sleep(time.Second); ; {
			select {
			case <-done:
				return
			case <-time.After(300 * ms):
				if h := e.IO.Health(); h.Sync < time.Second {
					t.Errorf("syncs take 10s: got %+v", h)
				}
			}
		}
	})
}

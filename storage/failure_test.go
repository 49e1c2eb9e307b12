package storage

import (
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/storage/storagetest"
)

// TestEveryWriteFailsOnce injects one EIO into each write operation in turn, during a start, commits, flushes
// and compactions. Every call must return, Close must leave no goroutine in the bubble, and the directory must
// open with all acknowledged keys, after a kill and after a power failure.
func TestEveryWriteFailsOnce(t *testing.T) {
	longtest.Skip(t)
	stopped, rnd := stoppedEngines(t)["killed"], newRand(t)
	manifestErrors := 0
	for at, done := int64(1), false; !done; at++ {
		synctest.Test(t, func(t *testing.T) {
			f := clone(stopped)
			var (
				writes atomic.Int64
				failed atomic.Pointer[errorfs.Op]
			)
			acked, err := writeAndCompact(t, errorfs.Wrap(f, errorfs.InjectorFunc(func(op errorfs.Op) error {
				if op.Kind.ReadOrWrite() == errorfs.OpIsWrite && writes.Add(1) == at {
					failed.Store(&op)
					return syscall.EIO
				}
				return nil
			})))
			op := failed.Load()
			done = op == nil
			if isCorrupt(err) || done && err != nil {
				t.Errorf("%+v: %v", op, err)
			}
			if !done && strings.Contains(op.Path, "MANIFEST") && op.Kind != errorfs.OpRemove {
				manifestErrors++
				if !errors.Is(err, syscall.EIO) || !strings.Contains(err.Error(), "data directory") {
					t.Errorf("%+v was not reported: %v", op, err)
				}
			}
			for _, after := range []vfs.FS{clone(f), f.Crash(50, rnd)} {
				if n, err := countNumbered(t, after); n < acked || err != nil {
					t.Errorf("after %+v: %d of %d keys, %v", op, n, acked, err)
				}
			}
		})
	}
	if manifestErrors == 0 {
		t.Error("no MANIFEST write has failed")
	}
}

// writeAndCompact continues after errors, as Pebble's background work does.
func writeAndCompact(t *testing.T, f vfs.FS) (acked int, err error) {
	acked = 40
	e, err := Open(testConfig(f))
	if err != nil {
		return acked, err
	}
	for i := 40; i < 43; i++ {
		if e.SetNodeValue(fmt.Sprint(i), numbered(i)) == nil {
			acked = i + 1
		}
		_ = compactAll(e)
	}
	return acked, e.Close()
}

// TestFailedEngineIsNotRead: a commit whose sync failed is in the memtable, and must not be served.
func TestFailedEngineIsNotRead(t *testing.T) {
	e := openTest(t, storagetest.NewCrashFS(nil))
	defer e.Close()
	e.fail(syscall.EIO)
	v := e.View()
	defer v.Close()
	if _, err := v.Count(userSpan("a", ""), 9); !errors.Is(err, syscall.EIO) {
		t.Error(err)
	}
}

// TestFatalfDoesNotReturn also requires that the owner is told, and that Close does not wait for Pebble.
func TestFatalfDoesNotReturn(t *testing.T) {
	cfg, fatal, returned := testConfig(vfs.NewMem()), make(chan error, 1), make(chan struct{})
	cfg.OnFatal = func(err error) { fatal <- err }
	e := must(Open(cfg))
	go func() {
		defer close(returned)
		optionsOf(e).Logger.Fatalf("invariant: %v", syscall.EINVAL)
	}()
	if err := <-fatal; !errors.Is(err, syscall.EINVAL) {
		t.Error(err)
	}
	if err := e.Close(); !errors.Is(err, syscall.EINVAL) {
		t.Error(err)
	}
	select {
	case <-returned:
		t.Error("Fatalf returned")
	case <-time.After(50 * time.Millisecond):
	}
}

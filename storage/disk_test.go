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
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// closeFS makes Close fail for files that it has created. errorfs cannot do that.
type closeFS struct {
	vfs.FS
	fails bool
}

func (fs closeFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.FS.Create(name, c)
	if err == nil && fs.fails && strings.HasSuffix(name, ".log") {
		f = closeFile{f}
	}
	return f, err
}

type closeFile struct{ vfs.File }

func (f closeFile) Close() error { return errors.Join(f.File.Close(), syscall.EMFILE) }

// TestLogCannotBeRotated makes the creation of the next log file fail. Pebble would end the process with
// "unlock of unlocked mutex". Instead, the owner must get the cause, and be able to close the engine.
func TestLogCannotBeRotated(t *testing.T) {
	for _, c := range []struct {
		name  string
		op    errorfs.OpKind
		after int // puts; later log files are reused ones, into which errorfs injects nothing
	}{
		{"create", errorfs.OpCreate, 0}, {"reuse", errorfs.OpReuseForWrite, 100}, {"close", errorfs.OpFileClose, 0},
		{"directory", errorfs.OpFileSync, 100},
	} {
		t.Run(c.name, func(t *testing.T) {
			var failing, rotating atomic.Bool
			cfg := testConfig(errorfs.Wrap(closeFS{vfs.NewMem(), c.name == "close"}, errorfs.InjectorFunc(func(op errorfs.Op) error {
				log := strings.HasSuffix(op.Path, ".log")
				if failing.Load() && log && (op.Kind == errorfs.OpCreate || op.Kind == errorfs.OpReuseForWrite) {
					rotating.Store(true)
				}
				// Flushes sync the directory too. If those failed first, writes would stall before the log
				// is rotated.
				hit := log
				if c.name == "directory" {
					hit = strings.HasSuffix(op.Path, "data") && rotating.Load()
				}
				if failing.Load() && op.Kind == c.op && hit {
					return syscall.EMFILE
				}
				return nil
			})))
			fatal := make(chan error, 2)
			cfg.OnFatal = func(err error) { fatal <- err }
			e, err := Open(cfg)
			if err != nil {
				t.Fatal(err)
			}
			for i := 0; err == nil; i++ {
				failing.Store(i >= c.after)
				err = e.SetNodeValue(fmt.Sprint(i), make([]byte, 100<<10))
			}
			select {
			case err := <-fatal:
				if !errors.Is(err, syscall.EMFILE) {
					t.Errorf("told of %v", err)
				}
			case <-time.After(30 * time.Second):
				t.Fatal("nobody was told")
			}
			if err := e.Close(); !errors.Is(err, syscall.EMFILE) {
				t.Errorf("closed with %v", err)
			}
		})
	}
}

// TestFullDiskIsNotHammered makes the writing of tables fail for a while. Pebble retries at once, and the
// engine must add pauses.
func TestFullDiskIsNotHammered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var failing atomic.Bool
		var tries atomic.Int64
		cfg := testConfig(errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
			if failing.Load() && op.Kind == errorfs.OpCreate && strings.HasSuffix(op.Path, ".sst") {
				tries.Add(1)
				return syscall.ENOSPC
			}
			return nil
		})))
		core, logged := observer.New(zap.WarnLevel)
		cfg.Logger = zap.New(core)
		e, err := Open(cfg)
		if err != nil {
			t.Fatal(err)
		}
		failing.Store(true)
		put(t, e, "a", 2, []byte("v"))
		flushed := make(chan error, 1)
		go func() { flushed <- e.Flush() }()
		time.Sleep(time.Minute)
		if n := tries.Load(); n < 5 || n > 20 {
			t.Errorf("%d tries in a minute", n)
		}
		if n := logged.Len(); n < 2 || n > 20 {
			t.Errorf("%d lines of log in a minute", n)
		}
		failing.Store(false)
		if err := <-flushed; err != nil {
			t.Error(err)
		}
		if err := e.Close(); err != nil {
			t.Error(err)
		}
	})
}

// TestSlowDiskIsTold makes a sync take 12 s. The log must say so.
func TestSlowDiskIsTold(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var slow atomic.Bool
		cfg := testConfig(errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
			if slow.Load() && strings.HasSuffix(op.Path, ".log") && (op.Kind == errorfs.OpFileSyncData || op.Kind == errorfs.OpFileSync) {
				time.Sleep(12 * time.Second)
			}
			return nil
		})))
		core, logged := observer.New(zap.WarnLevel)
		cfg.Logger = zap.New(core)
		e, err := Open(cfg)
		if err != nil {
			t.Fatal(err)
		}
		slow.Store(true)
		if err := e.SetNodeValue("a", []byte("v")); err != nil {
			t.Error(err)
		}
		slow.Store(false)
		if logged.FilterMessage("slow disk operation").Len() == 0 {
			t.Errorf("nothing was said: %v", logged.All())
		}
		if err := e.Close(); err != nil {
			t.Error(err)
		}
	})
}

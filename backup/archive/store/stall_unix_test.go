//go:build unix

package store_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive/store"
)

// hungFile returns a directory in which opening "hung" blocks, as on a dead mount, until revive is called.
func hungFile(t *testing.T) (root string, revive func()) {
	root = t.TempDir()
	fifo := filepath.Join(root, "hung")
	if err := syscall.Mkfifo(fifo, 0o600); err != nil {
		t.Skip(err)
	}
	revive = sync.OnceFunc(func() {
		if f, err := os.OpenFile(fifo, os.O_RDWR, 0); err == nil {
			t.Cleanup(func() { _ = f.Close() })
		}
	})
	t.Cleanup(revive)
	return root, revive
}

func TestHungDirectory(t *testing.T) {
	root, revive := hungFile(t)
	s := openImpatient(t, root)
	for range store.HungMax {
		if _, err := s.Get(t.Context(), "hung", 0); !errors.Is(err, store.ErrStalled) {
			t.Fatalf("a hung call returned %v", err)
		}
	}
	err := s.Put(t.Context(), "a", strings.NewReader("x"))
	if err == nil || !strings.Contains(err.Error(), "still hang") {
		t.Errorf("hung calls are not limited: %v", err)
	}
	revive()
	for began := time.Now(); s.Delete(t.Context(), "a") != nil; time.Sleep(10 * time.Millisecond) {
		if time.Since(began) > time.Minute {
			t.Fatal("the directory does not recover")
		}
	}
}

// TestHungDirectoryCancel: a node can stop while a call hangs.
func TestHungDirectoryCancel(t *testing.T) {
	t.Parallel()
	root, _ := hungFile(t)
	s, err := store.OpenWithTimeout(root, time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if _, err := s.Get(ctx, "hung", 0); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("a cancelled call returned %v", err)
	}
}

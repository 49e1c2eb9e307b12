package node

import (
	"io/fs"
	"strings"
	"syscall"
	"testing"

	"github.com/pontoon-kv/pontoon/storage"
)

// TestOpenError: if a directory belongs to another user, or its disk is mounted read-only, the error does not
// say that it is locked.
func TestOpenError(t *testing.T) {
	for cause, want := range map[syscall.Errno]string{
		syscall.EACCES: "is not writable",
		syscall.EPERM:  "is not writable",
		syscall.EROFS:  "is not writable",
		syscall.EAGAIN: "in use by another process",
	} {
		c := &Config{DataDir: "n1"}
		lock := &fs.PathError{Op: "open", Path: "n1/data/LOCK", Err: cause}
		err := c.openError(&storage.LockedError{Dir: "n1", Cause: lock})
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v: %v; want %s", cause, err, want)
		}
	}
	if err := new(Config).openError(nil); err != nil {
		t.Error(err)
	}
}

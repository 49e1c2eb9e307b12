package sim

import (
	"fmt"
	"strings"
	"sync/atomic"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// blobFault is the way in which a node's next blob file fails.
type blobFault int

const (
	blobCreateFails blobFault = iota
	blobWriteFails
	blobSyncFails
	blobFaultKinds
)

var errBlobFault = fmt.Errorf("sim: blob file: %w", syscall.ENOSPC)

// failNextBlobFile makes the next blob file of the node fail. The engine has to retry its flush or compaction.
func (n *Node) failNextBlobFile(fault blobFault) { n.nextBlob.Store(&fault) }

// blobFaultFS injects the fault that failNextBlobFile has set.
type blobFaultFS struct {
	vfs.FS
	next *atomic.Pointer[blobFault]
}

// Unwrap implements vfs.FS.
func (fs blobFaultFS) Unwrap() vfs.FS { return fs.FS }

// Create implements vfs.FS.
func (fs blobFaultFS) Create(path string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if !strings.HasSuffix(path, ".blob") {
		return fs.FS.Create(path, category)
	}
	fault := fs.next.Swap(nil)
	if fault != nil && *fault == blobCreateFails {
		return nil, errBlobFault
	}
	f, err := fs.FS.Create(path, category)
	if err != nil || fault == nil {
		return f, err
	}
	return failingBlobFile{File: f, fault: *fault}, nil
}

type failingBlobFile struct {
	vfs.File
	fault blobFault
}

// Write implements vfs.File.
func (f failingBlobFile) Write(p []byte) (int, error) {
	if f.fault == blobWriteFails {
		return 0, errBlobFault
	}
	return f.File.Write(p)
}

// Sync implements vfs.File.
func (f failingBlobFile) Sync() error { return errBlobFault }

// SyncData implements vfs.File.
func (f failingBlobFile) SyncData() error { return errBlobFault }

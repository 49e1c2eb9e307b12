package storage

import (
	"errors"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// undeletableDir is a file system that fails to remove one directory.
type undeletableDir struct {
	vfs.FS
	dir string
}

func (fs *undeletableDir) RemoveAll(dir string) error {
	if dir == fs.dir {
		return errors.New("injected failure")
	}
	return fs.FS.RemoveAll(dir)
}

// TestImportSurvivesFailedCleanup: the replica is stored by then. After an error, its caller would never start it.
func TestImportSurvivesFailedCleanup(t *testing.T) {
	fs := &undeletableDir{FS: vfs.NewMem()}
	src, dst := openTest(t, vfs.NewMem()), openTest(t, fs)
	defer src.Close()
	commit(t, src, true, func(b *Batch) { b.CreateRange(testState(3, ids.UserSpace)) })
	put(t, src, "k", 2, []byte("v"))
	s, chunks := exportAll(t, src, 3)
	imp := must(dst.NewImport(3, ids.UserSpace))
	imp.smallMax, fs.dir = 0, imp.dir
	for _, c := range chunks {
		if err := imp.Add(c); err != nil {
			t.Fatal(err)
		}
	}
	if err := errors.Join(imp.Finish(s, nil), dst.Err(), dst.Close()); err != nil {
		t.Fatal(err)
	}
	if _, err := fs.Stat(imp.dir); err != nil {
		t.Fatalf("the cleanup did not fail: %v", err)
	}

	dst = openTest(t, fs.FS)
	defer dst.Close()
	v := dst.View()
	defer v.Close()
	if n := must(v.Count(ids.UserSpace, 9)); n != 1 {
		t.Errorf("got %d keys, want 1", n)
	}
	if _, err := fs.Stat(imp.dir); err == nil {
		t.Error("the snapshot's directory outlives a restart")
	}
}

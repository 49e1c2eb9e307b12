package storagetest

import (
	"errors"
	"io"
	"strings"

	"github.com/cockroachdb/pebble/v2/cockroachkvs"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// The first bytes of the keys that are not replicated; see storage/layout.go. They have tables of their own.
const classNode, classRangeID = 0x10, 0x11

// ReadData returns the content of a blob file, or of a table with replicated data. It returns nil for any other file,
// and for one that is incomplete or has just been deleted.
func ReadData(fs vfs.FS, path string) []byte {
	blob := strings.HasSuffix(path, ".blob")
	if !blob && !strings.HasSuffix(path, ".sst") {
		return nil
	}
	f, err := fs.Open(path)
	if err != nil {
		return nil
	}
	defer f.Close()
	if content, err := io.ReadAll(f); err == nil && (blob || replicated(content)) {
		return content
	}
	return nil
}

func replicated(table []byte) bool {
	r, err := sstable.NewMemReader(table, sstable.ReaderOptions{
		Comparer: &cockroachkvs.Comparer, KeySchemas: sstable.MakeKeySchemas(&cockroachkvs.KeySchema),
	})
	if err != nil {
		return false
	}
	defer r.Close()
	it, err := r.NewIter(sstable.NoTransforms, nil, nil, sstable.DebugHandlesBlobContext)
	if err != nil {
		return false
	}
	defer it.Close()
	first := it.First()
	return first != nil && first.K.UserKey[0] != classNode && first.K.UserKey[0] != classRangeID
}

// Flip durably flips a bit in place, so that a running engine sees it too.
func Flip(fs vfs.FS, path string, offset int) error {
	f, err := fs.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	var b [1]byte
	if _, err = f.ReadAt(b[:], int64(offset)); err == nil {
		b[0] ^= 1 << (offset % 8)
		_, err = f.WriteAt(b[:], int64(offset))
	}
	return errors.Join(err, f.Sync(), f.Close())
}

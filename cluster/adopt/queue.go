package adopt

import (
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"os"
	"path/filepath"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/extsort"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
)

var runBytes = 32 << 20 // tests lower it

// changeQueue sorts changes by revision, on disk. Those that are added after the first one was taken must be newer than all
// others: they are sorted separately, for the next round. The zero value is empty.
type changeQueue struct {
	filling *round
	reading *round
	head    change // the next of reading
	length  int
	added   int // since the owner has last reset it
}

// round is a sorter with its files.
type round struct {
	files  *unnamedFiles
	sorter *extsort.Sorter
	next   func() (change, error, bool)
	stop   func()
}

func (q *changeQueue) add(c change) error {
	if q.filling == nil {
		files := &unnamedFiles{FS: vfs.Default, open: map[string]vfs.File{}}
		q.filling = &round{files: files, sorter: extsort.New(extsort.Config{FS: files, RunBytes: runBytes}), stop: func() {}}
	}
	value, err := proto.Marshal(c.kv)
	if err != nil {
		return err
	}
	key := binary.BigEndian.AppendUint64(nil, uint64(c.revision))
	key = append(key, c.kv.Key...)
	if err := q.filling.sorter.Add(key, []byte{byte(c.kind)}, value); err != nil {
		return sortError(err)
	}
	q.length++
	q.added++
	return nil
}

func sortError(err error) error {
	return fmt.Errorf("failed to sort the keys by revision: %w; free space in %s, or set TMPDIR", err, os.TempDir())
}

// take removes the oldest changes: about a page at most, and n unless the last revision has more. through is the last
// revision of which no change is left.
func (q *changeQueue) take(n int) (changes []change, through int64, _ error) {
	for bytes := int64(0); q.length > 0; {
		if q.reading == nil {
			q.reading, q.filling = q.filling, nil
			q.reading.next, q.reading.stop = iter.Pull2(q.reading.all)
			if err := q.advance(); err != nil {
				return nil, 0, err
			}
		}
		sameRevision := q.head.revision == through
		if len(changes) >= n && !sameRevision || bytes >= pageBytes {
			return changes, q.head.revision - 1, nil
		}
		changes = append(changes, q.head)
		through = q.head.revision
		bytes += size(q.head.kv)
		q.length--
		if err := q.advance(); err != nil {
			return nil, 0, err
		}
	}
	return changes, through, nil
}

func (q *changeQueue) advance() error {
	head, err, ok := q.reading.next()
	if err != nil {
		return sortError(err)
	}
	q.head = head
	if !ok {
		q.reading.close()
		q.reading = nil
	}
	return nil
}

// clear empties the queue, and frees its disk space.
func (q *changeQueue) clear() {
	q.filling.close()
	q.reading.close()
	*q = changeQueue{}
}

var errRoundClosed = errors.New("the round is closed")

func (r *round) all(yield func(change, error) bool) {
	err := r.sorter.Records(func(record extsort.Record) error {
		c := change{revision: int64(binary.BigEndian.Uint64(record.Key)), kind: changeKind(record.Value[0]), kv: &mvccpb.KeyValue{}}
		if err := proto.Unmarshal(record.Value[1:], c.kv); err != nil {
			return err
		}
		if !yield(c, nil) {
			return errRoundClosed
		}
		return nil
	})
	if err != nil && !errors.Is(err, errRoundClosed) {
		yield(change{}, err)
	}
}

func (r *round) close() {
	if r != nil {
		r.stop()
		r.sorter.Close()
		r.files.close()
	}
}

// unnamedFiles removes each file as soon as it is created, and keeps it open. So an adopter that is killed leaves neither
// the source's secrets nor garbage.
type unnamedFiles struct {
	vfs.FS
	open map[string]vfs.File
	dirs []string
}

// keptOpen leaves the closing of a file to its unnamedFiles.
type keptOpen struct{ vfs.File }

func (keptOpen) Close() error { return nil }

// Create implements vfs.FS.
func (u *unnamedFiles) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	dir, err := os.MkdirTemp("", "pontoon-adopt-")
	if err != nil {
		return nil, err
	}
	u.dirs = append(u.dirs, dir)
	f, err := u.FS.Create(filepath.Join(dir, name), category)
	if err != nil {
		return nil, err
	}
	u.open[name] = f
	_ = os.RemoveAll(dir) // where an open file cannot be removed, close does it
	return keptOpen{f}, nil
}

// Open implements vfs.FS.
func (u *unnamedFiles) Open(name string, _ ...vfs.OpenOption) (vfs.File, error) {
	return keptOpen{u.open[name]}, nil
}

func (u *unnamedFiles) close() {
	for _, f := range u.open {
		_ = f.Close() // its contents are not needed any more
	}
	for _, dir := range u.dirs {
		_ = os.RemoveAll(dir)
	}
}

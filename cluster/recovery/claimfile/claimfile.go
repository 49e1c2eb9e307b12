// Package claimfile records, for recoveries, the revision up to which each replica of a node is complete. A replica's own
// state shows only its last write, which for an idle range may be years old.
//
// Each start of a node has its own files in the engine's directory, so that a start on a restored disk does not overwrite
// what was true before. It writes and syncs two files in turn, so a power failure can tear only one of them. A record in
// the engine would not do, because its syncs would have to wait for those of the Raft logs, and the reverse.
package claimfile

import (
	"cmp"
	"errors"
	"io"
	"io/fs"
	"slices"
	"strconv"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Claim says that a replica has all writes to Span up to Revision, once it has applied Index and reached Generation.
type Claim struct {
	Range      ids.RangeID
	Generation ids.Generation
	Index      uint64
	Span       ids.Span
	Revision   ids.Revision
	Last       ids.Revision // the replica's newest write at the time
}

// HoldsFor reports whether the claim is true for the keys that it shares with a replica that has applied an index.
func (c *Claim) HoldsFor(d *ids.Descriptor, index uint64) bool {
	same := d.ID == c.Range && d.Generation == c.Generation
	return same && index >= c.Index || d.Generation > c.Generation
}

// Fence says that the revisions up to Revision were issued before the sequencer enforced a later version of the users
// and roles than Version.
type Fence struct {
	Version  uint64
	Revision ids.Revision
}

// merge returns a fence that holds if both do.
func (f Fence) merge(other Fence) Fence {
	return Fence{Version: max(f.Version, other.Version), Revision: max(f.Revision, other.Revision)}
}

// File is what one start of a node has recorded last.
type File struct {
	Incarnation uint64
	// FirstEpoch and LastEpoch are the sequencer's epochs when the file was first and last written.
	FirstEpoch, LastEpoch uint64
	Claims                []Claim // in key order
	Fences                []Fence // those that the node has seen, oldest first; some may be left out

	serial uint64 // counts the writes of this start; 0 in the files of 0.8.0
}

const (
	prefix       = "CLAIMS-" // followed by the incarnation
	secondSuffix = ".2"
)

// paths returns the two files of an incarnation. Earlier releases know only the first.
func paths(disk vfs.FS, dir string, incarnation uint64) [2]string {
	first := disk.PathJoin(dir, prefix+strconv.FormatUint(incarnation, 10))
	return [2]string{first, first + secondSuffix}
}

// list returns the incarnations that have a file, in ascending order.
func list(disk vfs.FS, dir string) (out []uint64, err error) {
	names, err := disk.List(dir)
	for _, name := range names {
		number, ok := strings.CutPrefix(strings.TrimSuffix(name, secondSuffix), prefix)
		if n, err := strconv.ParseUint(number, 10, 64); ok && err == nil {
			out = append(out, n)
		}
	}
	slices.Sort(out)
	return slices.Compact(out), err
}

// Read returns the newest intact file of each start in an engine's directory, oldest first. The node may be running.
func Read(disk vfs.FS, dir string) (out []File, err error) {
	all, err := list(disk, dir)
	if err != nil {
		return nil, err
	}
	for _, incarnation := range all {
		var intact []File
		for _, path := range paths(disk, dir, incarnation) {
			data, err := readFile(disk, path)
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				return nil, err
			}
			if f, ok := decode(data); ok {
				intact = append(intact, f)
			}
		}
		if len(intact) > 0 {
			out = append(out, slices.MaxFunc(intact, func(a, b File) int { return cmp.Compare(a.serial, b.serial) }))
		}
	}
	return out, nil
}

func readFile(disk vfs.FS, path string) ([]byte, error) {
	in, err := disk.Open(path)
	if err != nil {
		return nil, err
	}
	data, err := io.ReadAll(in)
	return data, errors.Join(err, in.Close())
}

// Write stores a file durably in an engine's directory. It overwrites in place, so that the sync usually has no metadata
// to write.
func (f *File) Write(disk vfs.FS, dir string) error {
	both := paths(disk, dir, f.Incarnation)
	path := both[1-f.serial%2] // serials start at 1
	out, err := disk.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	if _, err = out.WriteAt(f.encode(), 0); err == nil {
		err = out.SyncData()
	}
	err = errors.Join(err, out.Close())
	if existed := f.serial > uint64(len(both)); existed || err != nil {
		return err
	}
	parent, err := disk.OpenDir(dir)
	if err != nil {
		return err
	}
	return errors.Join(parent.Sync(), parent.Close())
}

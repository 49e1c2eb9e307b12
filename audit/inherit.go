package audit

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strconv"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/sys/fsync"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
)

const (
	// inheritedDir has a directory for each node whose files this one has inherited. Its name is the node's ID.
	inheritedDir = "inherited"
	// inheritedBytesMax limits all inherited files together. One full log fits.
	inheritedBytesMax = filesMax * (fileBytesMax + 2*adminFileBytesMax)
	// fileBytesMin is the least that a file counts for, so that their number is limited too.
	fileBytesMin = 64 << 10
	// smallFileBytes is the size up to which a file is copied even to a full node, whose reserve can take that. Otherwise a
	// few records would keep operators from replacing nodes that are too small.
	smallFileBytes = 1 << 20
)

// Source sends a request to HandOver on another node.
type Source func(context.Context, *pontoonpb.AuditFilesRequest) (*pontoonpb.AuditFilesResponse, error)

// series identifies one of the series of files that a node writes.
type series struct {
	origin ids.NodeID
	kind   seriesKind
}

// seriesKind says which records a series has. Lower kinds are evicted first.
type seriesKind uint8

const (
	allRecords seriesKind = iota
	operatorRecords
	rootRecords
)

// seriesOf returns all series of each node.
func seriesOf(origins ...ids.NodeID) (all []series) {
	for _, origin := range origins {
		all = append(all, series{origin, allRecords}, series{origin, operatorRecords}, series{origin, rootRecords})
	}
	return all
}

// fileID identifies a file on every node that has it. A file only grows, so a shorter copy is a prefix of a longer one.
type fileID struct {
	series
	number uint64
}

func idOf(f *pontoonpb.AuditFile) fileID {
	kind := allRecords
	switch {
	case f.Administrative:
		kind = rootRecords
	case f.Operators:
		kind = operatorRecords
	}
	return fileID{series{ids.NodeID(f.Origin), kind}, f.Number}
}

func (id fileID) withSize(size int64) *pontoonpb.AuditFile {
	return &pontoonpb.AuditFile{
		Origin: uint64(id.origin), Number: id.number, Size: size,
		Administrative: id.kind == rootRecords, Operators: id.kind == operatorRecords,
	}
}

// Inherit durably copies the files of a node that is about to be removed, so that Read still finds their records. After
// an error, the next call continues where this one stopped.
//
// A final copy seals the source's log, and so misses no record. It should follow an ordinary one, which keeps it short.
func (l *Log) Inherit(ctx context.Context, from Source, final bool) error {
	select {
	case l.inheriting <- struct{}{}:
		defer func() { <-l.inheriting }()
	case <-ctx.Done():
		return ctx.Err()
	}
	offered, err := from(ctx, &pontoonpb.AuditFilesRequest{Final: final, Operators: true})
	if err != nil {
		return err
	}
	return l.copyFiles(ctx, from, offered.Files)
}

// logDropped says whose records did not fit in inheritedBytesMax.
func (l *Log) logDropped(dropped map[fileID]int64) {
	bytesOf := map[ids.NodeID]int64{}
	for id, size := range dropped {
		bytesOf[id.origin] += size
	}
	for _, origin := range slices.Sorted(maps.Keys(bytesOf)) {
		l.cfg.Logger.Warn("dropped the oldest audit files of a removed node, because the inherited files exceed their limit",
			zap.Stringer("origin", origin), zap.Int64("bytes", bytesOf[origin]), zap.Int64("limit", inheritedBytesMax))
	}
}

// copyFiles copies what this node lacks of the offered files, and drops the files that no longer fit.
func (l *Log) copyFiles(ctx context.Context, from Source, offered []*pontoonpb.AuditFile) error {
	local, err := l.inheritedFiles()
	if err != nil {
		return err
	}
	// The source has files of this node if a decommission of this node was cancelled.
	foreign := slices.DeleteFunc(offered, func(f *pontoonpb.AuditFile) bool { return idOf(f).origin == l.cfg.ID })
	have := sizesOf(local)
	all := sizesOf(slices.Concat(local, foreign))
	kept := maps.Clone(all)
	evict(kept, inheritedBytesMax)
	for _, f := range foreign {
		id := idOf(f)
		if kept[id] <= have[id] {
			continue
		}
		if err := l.extendCopy(ctx, from, id, have[id], kept[id]); err != nil {
			return err
		}
	}
	dropped := map[fileID]int64{}
	defer l.logDropped(dropped)
	for id, size := range all {
		if _, stays := kept[id]; stays {
			continue
		}
		if _, isLocal := have[id]; isLocal {
			if err := l.removeCopy(id); err != nil {
				return err
			}
		}
		dropped[id] = size
	}
	return l.syncCopies(foreign, kept)
}

// sizesOf returns the size of the longest copy of each file.
func sizesOf(files []*pontoonpb.AuditFile) map[fileID]int64 {
	sizes := map[fileID]int64{}
	for _, f := range files {
		sizes[idOf(f)] = max(sizes[idOf(f)], f.Size)
	}
	return sizes
}

// evict deletes entries until the rest is within limit. Root's files go last, after the operators'. Otherwise the oldest file of the
// largest series goes first, so that minutes of a busy node's writes do not displace years of another node's records.
func evict(sizes map[fileID]int64, limit int64) {
	var total int64
	bytesOf := map[series]int64{}
	for id, size := range sizes {
		total += max(size, fileBytesMin)
		bytesOf[id.series] += max(size, fileBytesMin)
	}
	for total > limit {
		victim := slices.MinFunc(slices.Collect(maps.Keys(sizes)), func(a, b fileID) int {
			largerSeries := cmp.Compare(bytesOf[b.series], bytesOf[a.series])
			return cmp.Or(cmp.Compare(a.kind, b.kind), largerSeries, cmp.Compare(a.origin, b.origin), cmp.Compare(a.number, b.number))
		})
		freed := max(sizes[victim], fileBytesMin)
		total -= freed
		bytesOf[victim.series] -= freed
		delete(sizes, victim)
	}
}

// extendCopy appends to the copy of a file, which has have bytes, until it has at least want.
func (l *Log) extendCopy(ctx context.Context, from Source, id fileID, have, want int64) error {
	missing := want - have
	if want > smallFileBytes && l.cfg.Spare() < missing+min(missing, spareMin) {
		return errNoSpace
	}
	dir := l.directoryOf(id.series)
	if err := l.cfg.FS.MkdirAll(dir.dir, 0o700); err != nil {
		return err
	}
	f, err := l.cfg.FS.OpenReadWrite(dir.path(id.number), vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	defer f.Close()
	for have < want {
		chunk, err := from(ctx, &pontoonpb.AuditFilesRequest{After: id.withSize(have)})
		if err != nil {
			return err
		}
		if len(chunk.Data) == 0 { // the source has deleted its oldest file
			break
		}
		if _, err := f.WriteAt(chunk.Data, have); err != nil {
			return err
		}
		have += int64(len(chunk.Data))
	}
	return nil
}

// syncCopies makes the kept copies of files durable. That includes those of an earlier attempt, which may have ended
// before it got here.
func (l *Log) syncCopies(files []*pontoonpb.AuditFile, kept map[fileID]int64) error {
	disk := l.cfg.FS
	var dirs []string
	for _, f := range files {
		id := idOf(f)
		if kept[id] == 0 {
			continue
		}
		dir := l.directoryOf(id.series)
		if err := syncFile(disk, dir.path(id.number)); err != nil {
			return err
		}
		for path := dir.dir; disk.PathBase(path) != inheritedDir; path = disk.PathDir(path) {
			dirs = append(dirs, path)
		}
	}
	if len(dirs) == 0 {
		return nil
	}
	dirs = append(dirs, l.cfg.Dir, disk.PathDir(l.cfg.Dir), disk.PathJoin(l.cfg.Dir, inheritedDir))
	slices.Sort(dirs)
	for _, dir := range slices.Compact(dirs) {
		if err := fsync.Dir(disk, dir); err != nil {
			return err
		}
	}
	return nil
}

func syncFile(disk vfs.FS, path string) error {
	f, err := disk.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

// removeCopy deletes an inherited file, and the directories that this leaves empty.
func (l *Log) removeCopy(id fileID) error {
	disk, dir := l.cfg.FS, l.directoryOf(id.series)
	if err := disk.Remove(dir.path(id.number)); err != nil {
		return err
	}
	for path := dir.dir; disk.PathBase(path) != inheritedDir; path = disk.PathDir(path) {
		left, err := disk.List(path)
		if err != nil || len(left) > 0 {
			return err
		}
		if err := disk.Remove(path); err != nil {
			return err
		}
	}
	return nil
}

// directoryOf returns where this node keeps a series.
func (l *Log) directoryOf(s series) *files {
	dir := l.cfg.Dir
	if s.origin != l.cfg.ID {
		dir = l.cfg.FS.PathJoin(dir, inheritedDir, strconv.FormatUint(uint64(s.origin), 16))
	}
	switch s.kind {
	case rootRecords:
		dir = l.cfg.FS.PathJoin(dir, adminDir)
	case operatorRecords:
		dir = l.cfg.FS.PathJoin(dir, adminDir, operatorDir)
	}
	return &files{fs: l.cfg.FS, dir: dir}
}

// origins returns the nodes whose files this one has inherited.
func (l *Log) origins() (origins []ids.NodeID, err error) {
	names, err := l.cfg.FS.List(l.cfg.FS.PathJoin(l.cfg.Dir, inheritedDir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	for _, name := range names {
		if id, err := strconv.ParseUint(name, 16, 64); err == nil && ids.NodeID(id) != l.cfg.ID {
			origins = append(origins, ids.NodeID(id))
		}
	}
	slices.Sort(origins)
	return origins, err
}

func (l *Log) inheritedFiles() ([]*pontoonpb.AuditFile, error) {
	origins, err := l.origins()
	if err != nil {
		return nil, err
	}
	return l.filesOf(origins...)
}

// filesOf lists what this node has of the files of some nodes.
func (l *Log) filesOf(origins ...ids.NodeID) (all []*pontoonpb.AuditFile, err error) {
	for _, s := range seriesOf(origins...) {
		files, err := l.filesIn(s)
		if err != nil {
			return nil, err
		}
		all = append(all, files...)
	}
	return all, nil
}

// filesIn lists what this node has of a series, the oldest file first.
func (l *Log) filesIn(s series) (files []*pontoonpb.AuditFile, err error) {
	dir := l.directoryOf(s)
	numbers, err := dir.list()
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("failed to list the audit files: %w", err)
	}
	for _, number := range numbers {
		info, err := l.cfg.FS.Stat(dir.path(number))
		if errors.Is(err, fs.ErrNotExist) {
			continue // it was the oldest, and is gone
		}
		if err != nil {
			return nil, err
		}
		files = append(files, fileID{s, number}.withSize(info.Size()))
	}
	return files, nil
}

package restore

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/internal/revision/jump"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// EtcdOptions say how to read a file of etcd. Their names are those of `etcdutl snapshot restore`.
type EtcdOptions struct {
	// SkipHashCheck reads a snapshot file without a checksum, or with a wrong one.
	SkipHashCheck bool
	// BumpRevision is added to the revision, unless jump.MeansPast. MarkCompacted makes the result the compaction floor, so that
	// watchers which know later revisions than the file start anew. etcdutl knows only both or none.
	BumpRevision  uint64
	MarkCompacted bool
	// WithoutAuth leaves out users and roles. Every client may do everything then.
	WithoutAuth bool
	// WithoutSettings leaves out quotas and placement rules.
	WithoutSettings bool
	// Progress may be nil. It is called while the checksum is computed.
	Progress func(done, total int64)
}

// Etcd is the history in a snapshot file of etcd, or in the data directory of a member that was stopped.
type Etcd struct {
	Path    string // of the file
	Content *etcdfile.Content
	// Summed says that the file has a checksum, and that it is right.
	Summed bool

	file   *os.File
	db     *etcdfile.File
	header Header
}

// FileError says what is wrong with a source, and what to do.
type FileError struct {
	Path            string
	Problem, Remedy string
	Cause           error // may be nil
}

func (e *FileError) Error() string { return e.Path + ": " + e.Problem + ": " + e.Remedy }

func (e *FileError) Unwrap() error { return e.Cause }

func unusable(path, problem, remedy string) error {
	return &FileError{Path: path, Problem: problem, Remedy: remedy}
}

const takeAnother = "copy the file again, or take another one with `etcdctl snapshot save`"

// OpenEtcd opens a snapshot file, a member's data directory, or the database in one.
func OpenEtcd(ctx context.Context, path string, opt EtcdOptions) (_ *Etcd, err error) {
	path, log, err := find(path)
	if err != nil {
		return nil, err
	}
	e := &Etcd{Path: path}
	if e.file, err = os.Open(path); err != nil {
		return nil, &FileError{path, "failed to open the file", reason(err), err}
	}
	defer func() {
		if err != nil {
			_ = e.file.Close()
		}
	}()
	if etcdfile.InUse(e.file) {
		return nil, unusable(path, "the file is in use by a running etcd",
			"stop that etcd, or take a snapshot with `etcdctl snapshot save`")
	}
	info, err := e.file.Stat()
	if err != nil {
		return nil, err
	}
	if e.db, err = etcdfile.Open(e.file, info.Size()); err == nil {
		e.Content, err = e.db.Content()
	}
	if err != nil {
		return nil, e.damaged(err)
	}
	sum, err := e.readSum(ctx, info.Size(), &opt)
	if err != nil {
		return nil, err
	}
	e.Summed = sum.Saved && sum.Right
	if log == "" && !e.Summed && !opt.SkipHashCheck {
		problem := "checksum mismatch"
		if !sum.Saved {
			problem = "the file has no checksum: it is truncated or not a snapshot"
		}
		return nil, unusable(path, problem, takeAnother+"; use --skip-hash-check to import it anyway")
	}
	if log != "" {
		if err := e.checkStopped(log); err != nil {
			return nil, err
		}
	}
	if c := e.Content; c.Last == 0 && c.Finished == 0 && c.Scheduled == 0 {
		return nil, unusable(path, "nothing was ever written to this etcd",
			"use another etcd's file, or start the nodes without an import")
	}
	return e, e.setHeader(info.Size(), sum.SHA256, &opt)
}

// find returns the path of the database, and of the member's log beside it; "" for a snapshot file.
func find(path string) (db, log string, err error) {
	info, err := os.Stat(path)
	if err != nil {
		return "", "", &FileError{path, "failed to open the file", reason(err), err}
	}
	if info.IsDir() {
		for _, below := range []string{"member", "."} {
			db = filepath.Join(path, below, "snap", "db")
			if _, err := os.Stat(db); err == nil {
				return db, filepath.Join(path, below, "wal"), nil
			}
		}
		return "", "", unusable(path, "the directory has no member/snap/db",
			"pass a snapshot file, or the --data-dir of a stopped etcd")
	}
	log = filepath.Join(filepath.Dir(path), "..", "wal")
	if filepath.Base(path) != "db" {
		return path, "", nil
	}
	if info, err := os.Stat(log); err != nil || !info.IsDir() {
		log = ""
	}
	return path, log, nil
}

func reason(err error) string {
	if p, ok := errors.AsType[*os.PathError](err); ok {
		return p.Err.Error()
	}
	return err.Error()
}

func (e *Etcd) damaged(err error) error {
	if errors.Is(err, etcdfile.ErrForeign) {
		return &FileError{e.Path, err.Error(), etcdfile.ForeignRemedy, err}
	}
	if d, ok := errors.AsType[*etcdfile.DamagedError](err); ok {
		return &FileError{e.Path, d.Problem, takeAnother, err}
	}
	return fmt.Errorf("%s: %w", e.Path, err)
}

func (e *Etcd) readSum(ctx context.Context, size int64, opt *EtcdOptions) (etcdfile.Sum, error) {
	sum, err := etcdfile.ReadSum(e.file, size, func(done int64) error {
		if opt.Progress != nil {
			opt.Progress(done, size)
		}
		return ctx.Err()
	})
	if err != nil && ctx.Err() == nil {
		err = e.damaged(err)
	}
	return sum, err
}

// checkStopped refuses the database of a member that did not stop cleanly. Its last changes are in its log
// alone.
func (e *Etcd) checkStopped(log string) error {
	behind, err := etcdfile.NotApplied(log, e.Content.Applied)
	if err != nil {
		return e.damaged(err)
	}
	if behind {
		return unusable(e.Path, "this etcd was not stopped cleanly, and the file lacks its last changes",
			"start it again, and take a snapshot with `etcdctl snapshot save` or stop it with SIGTERM")
	}
	return nil
}

func (e *Etcd) setHeader(size int64, sum [sha256.Size]byte, opt *EtcdOptions) (err error) {
	c := e.Content
	h := Header{ID: sum, Bytes: size, Auth: c.Auth, Settings: c.Settings}
	// A compaction that was under way goes on when etcd starts. So what it would have removed is gone.
	h.Floor = max(c.Finished, c.Scheduled)
	// The last versions may have been removed by a compaction. A new etcd is at revision 1.
	h.Revision = max(c.Last, h.Floor, 1)
	for _, l := range c.Leases {
		h.Leases = append(h.Leases, Lease(l))
	}
	e.header, err = opt.Apply(h)
	return err
}

// Apply returns the header of a history after the changes that the options ask for.
func (opt *EtcdOptions) Apply(h Header) (Header, error) {
	if opt.MarkCompacted != (opt.BumpRevision > 0) {
		return h, errors.New("--bump-revision and --mark-compacted must be used together: otherwise clients " +
			"that have seen a later revision miss changes")
	}
	if opt.BumpRevision > uint64(1<<62)-uint64(h.Revision) {
		return h, fmt.Errorf("--bump-revision: %d is too large for a store at revision %d",
			opt.BumpRevision, h.Revision)
	}
	if jump.MeansPast(opt.BumpRevision) {
		h.JumpPast = h.Revision
	} else {
		h.Revision += ids.Revision(opt.BumpRevision)
	}
	if opt.MarkCompacted {
		h.Floor = h.Revision
	}
	id := binary.BigEndian.AppendUint64(h.ID[:], opt.BumpRevision)
	if opt.WithoutAuth || h.Auth.IsZero() {
		h.Auth = etcdfile.Auth{}
	} else {
		id = append(id, "users"...)
	}
	h.Auth.Floors = h.Auth.FloorsAbove(h.Floor)
	if opt.WithoutSettings {
		h.Settings = nil
	}
	h.ID = sha256.Sum256(h.AppendCatalog(id))
	return h, nil
}

// Close closes the file.
func (e *Etcd) Close() error { return e.file.Close() }

// Header implements Source.
func (e *Etcd) Header() Header { return e.header }

// Versions implements Source.
func (e *Etcd) Versions(_ context.Context, fn func(*Version) error) error {
	var v Version
	var stopped error
	err := e.db.Versions(func(r etcdfile.Revision, kv *etcdfile.KeyValue, _ []byte) error {
		v = Version{Key: kv.Key, Version: storage.Version{
			Mod: r.Main, Op: r.Sub, Tombstone: r.Tombstone,
			Create: kv.Create, Version: kv.Version, Lease: kv.Lease, Value: kv.Value,
		}}
		if r.Tombstone {
			v.Create, v.Version.Version, v.Lease, v.Value = 0, 0, 0, nil
		}
		stopped = fn(&v)
		return stopped
	})
	if err == nil || err == stopped {
		return err
	}
	return e.damaged(err)
}

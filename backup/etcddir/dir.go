// Package etcddir reads the data directory of a stopped etcd member, 3.4 to 3.7, and never writes to it.
//
// etcd commits its database lazily, so acknowledged writes may be in the WAL alone. Open applies the whole log
// in memory, as the member would if it won the next election:
//
//	member/snap/db ──► one pass: the digest, and the keys that the log touches ─┐
//	member/wal     ──► entries after the applied index ─────────────────────────┴─► replay ─► restore.Source
//
// dir.go opens a directory, replay.go applies requests, users.go checks their permissions, grants.go changes
// permissions, members.go reads the membership, v2.go finds data of the v2 API, and digest.go makes states comparable.
package etcddir

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/backup/etcdwal"
	"github.com/pontoon-kv/pontoon/backup/restore"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Paths locate the files of a member.
type Paths struct {
	Member string // the directory member/
	WAL    string // etcd's --wal-dir; empty: member/wal
	// MaxLearners is etcd's --max-learners, which determines the log entries that it rejected. 0 means 1.
	MaxLearners int
}

// In returns the paths of the member in a data directory.
func In(dataDir, walDir string) Paths {
	return Paths{Member: filepath.Join(dataDir, "member"), WAL: walDir}
}

// Find returns the member that a path names: its data directory, member/, or the database in it.
func Find(path, walDir string) (Paths, bool) {
	dirs := []string{filepath.Join(path, "member"), path}
	if filepath.Base(path) == "db" {
		dirs = append(dirs, filepath.Join(filepath.Dir(path), ".."))
	}
	for i, dir := range dirs {
		p := Paths{Member: dir, WAL: walDir}
		if _, err := os.Stat(p.wal()); p.Exists() && (i < 2 || err == nil) { // a database alone is a snapshot
			return p, true
		}
	}
	return Paths{}, false
}

// DB returns the path of the database.
func (p Paths) DB() string { return filepath.Join(p.snapDir(), "db") }

func (p Paths) snapDir() string { return filepath.Join(p.Member, "snap") }

// Exists reports whether there is a database.
func (p Paths) Exists() bool {
	_, err := os.Stat(p.DB())
	return err == nil
}

// HasLog reports whether member/ is not empty, and there is a log for it.
func (p Paths) HasLog() bool {
	inside, _ := os.ReadDir(p.Member)
	files, _ := os.ReadDir(p.wal())
	return len(inside) > 0 && slices.ContainsFunc(files, func(f os.DirEntry) bool { return filepath.Ext(f.Name()) == ".wal" })
}

// wal returns the log's directory. A restore without --wal-dir puts it in the default place, and leaves the log
// of the replaced database in --wal-dir.
func (p Paths) wal() string {
	standard := filepath.Join(p.Member, "wal")
	if names, _ := os.ReadDir(standard); len(names) > 0 {
		return standard
	}
	return cmp.Or(p.WAL, standard)
}

// Dir is the state of a member with its whole log applied. It is a restore.Source, and safe for concurrent use.
// No etcd can start on the directory until Close.
type Dir struct {
	Paths
	Content       *etcdfile.Content // of the database alone
	Cluster, Self uint64
	Members       []Member // by ID
	// MembersError is why Members is unknown. An import into a new cluster does not need them.
	MembersError error
	// V2 describes the keys of the v2 API, which are not part of the state. It is empty if there are none.
	V2 string
	// Term and Index are those of the last log entry. Commit is the last index known to be committed.
	Term, Index, Commit uint64
	// Restored is set if `etcdutl snapshot restore` created the directory, and no etcd has run on it.
	Restored bool
	// Replayed counts the log entries that the database lacked.
	Replayed int

	file   *os.File
	size   int64
	log    *etcdwal.Log // its entries follow the database
	header restore.Header
	tail   []restore.Version
}

// Open reads a member's directory. progress gets the bytes read so far, and may be nil.
func Open(ctx context.Context, p Paths, progress func(done, total int64)) (*Dir, error) {
	d := &Dir{Paths: p}
	db, err := d.open()
	if err == nil {
		err = d.load(ctx, db, progress)
	}
	if err != nil {
		return nil, errors.Join(d.explain(err, db), d.Close())
	}
	return d, nil
}

// Restored returns Dir.Restored without reading the keys.
func Restored(p Paths) (bool, error) {
	d := &Dir{Paths: p}
	if db, err := d.open(); err != nil {
		return false, errors.Join(d.explain(err, db), d.Close())
	}
	return d.Restored, d.Close()
}

// ErrInUse means that etcd is still running on the directory.
var ErrInUse = errors.New("the file is in use by a running etcd")

// open reads everything but the keys. After an error, d has what could be read, and db may be set.
func (d *Dir) open() (db *etcdfile.File, err error) {
	db, dbErr := d.openDB(d.DB())
	if errors.Is(dbErr, ErrInUse) {
		return nil, dbErr
	}
	l, err := etcdwal.Summarize(d.wal())
	d.log, d.Cluster, d.Self, d.Term, d.Index, d.Commit = l, l.Cluster, l.Member, l.LastTerm, l.LastIndex, l.Commit
	if err = cmp.Or(dbErr, err); err != nil {
		return db, err
	}
	// A follower logs the leader's snapshot before it renames the database that came with it.
	received := filepath.Join(d.snapDir(), fmt.Sprintf("%016x.snap.db", l.Snapshot()))
	if _, err := os.Stat(received); err == nil && l.Snapshot() > d.Content.Applied {
		defer d.file.Close()
		if db, err = d.openDB(received); err != nil {
			return db, err
		}
	}
	d.Index, d.Commit = max(d.Index, d.Content.Applied), max(d.Commit, d.Content.Applied)
	d.Restored = l.Term == 1 && l.Snapshot() > 0 && l.Snapshot() == l.LastIndex // the first election is in term 2
	tail, err := etcdwal.Read(d.wal(), d.Content.Applied)
	if err == nil {
		l.Entries = tail.Entries
	}
	return db, err
}

func (d *Dir) openDB(path string) (db *etcdfile.File, err error) {
	if d.file, err = os.Open(path); err != nil {
		return nil, err
	}
	if etcdfile.InUse(d.file) {
		return nil, ErrInUse
	}
	info, err := d.file.Stat()
	if err != nil {
		return nil, err
	}
	d.size = info.Size()
	if db, err = etcdfile.Open(d.file, d.size); err != nil {
		return nil, err
	}
	d.Content, err = db.Content()
	return db, err
}

// Error is why a directory cannot be read, with as much of the member's identity as is readable.
type Error struct {
	Err                   error
	Remedy                string // may be empty
	Cluster, Self, Commit uint64
	Members               []Member
}

func (e *Error) Error() string {
	if e.Remedy == "" {
		return e.Err.Error()
	}
	return e.Err.Error() + "; " + e.Remedy
}

func (e *Error) Unwrap() error { return e.Err }

// explain adds the remedy and the identity to an error. db may be nil.
func (d *Dir) explain(err error, db *etcdfile.File) error {
	e := &Error{Err: fmt.Errorf("failed to read %s: %w", d.Member, err), Cluster: d.Cluster, Self: d.Self, Commit: d.Commit}
	switch corrupt := new(etcdfile.DamagedError); {
	case errors.Is(err, ErrInUse):
		e.Remedy = "stop that etcd"
		return e
	case errors.Is(err, os.ErrNotExist) && d.Exists():
		e.Remedy = "if etcd ran with --wal-dir, pass the same flag"
	case errors.Is(err, os.ErrPermission):
		e.Remedy = "run Pontoon as the owner of etcd's files"
	case errors.Is(err, etcdwal.ErrGap), errors.Is(err, errAmbiguous):
		e.Remedy = "start the etcd cluster again, write a key, and stop it with SIGTERM"
	case errors.As(err, &corrupt), errors.Is(err, etcdwal.ErrCorrupt), errors.Is(err, errMembership), !d.Exists():
		e.Remedy = "start etcd on the other members and replace this one, or restore a snapshot"
	}
	e.Members = d.guessMembers(db)
	return e
}

// load reads the database once, and applies the log.
func (d *Dir) load(ctx context.Context, db *etcdfile.File, progress func(done, total int64)) error {
	s, err := newStore(d.Content, db, d.log.Entries)
	if err != nil {
		return err
	}
	digest, done := NewDigest(), int64(0)
	err = d.Versions(ctx, func(v *restore.Version) error {
		digest.Add(v)
		s.load(v)
		before := done
		if done += int64(len(v.Key) + len(v.Value)); done>>20 == before>>20 {
			return nil
		}
		if progress != nil {
			progress(done, d.size)
		}
		return ctx.Err()
	})
	if err != nil {
		return err
	}
	if err := d.readMembers(db); err != nil {
		d.MembersError = d.explain(err, db)
	}
	if err := s.replay(); err != nil {
		return err
	}
	d.tail, d.Replayed, d.log = s.versions, len(s.requests), nil
	for i := range d.tail {
		digest.Add(&d.tail[i])
	}
	d.header = restore.Header{Revision: s.revision, Floor: s.floor, Bytes: d.size, Settings: d.Content.Settings}
	for _, id := range slices.Sorted(maps.Keys(s.leases)) {
		d.header.Leases = append(d.header.Leases, s.leases[id])
	}
	if d.header.Auth, err = SaveUsers(s.users.copy); err != nil {
		return err
	}
	d.header.Auth.DeletedNames = d.Content.Auth.DeletedNames
	d.header.Auth.Retired = d.Content.Auth.Retired
	// A directory from `etcdutl snapshot restore` can have Pontoon's namespaces. They are valid until etcd changes a user or role.
	if d.header.Auth.Revision == d.Content.Auth.Revision {
		d.header.Auth.Namespaced = d.Content.Auth.Namespaced
		d.header.Auth.Tenants = d.Content.Auth.Tenants
		d.header.Auth.Floors = d.Content.Auth.Floors
	} else {
		for i := range d.header.Leases {
			d.header.Leases[i].Owner.Namespace = ""
		}
	}
	d.header.ID = digest.Sum(&d.header)
	return nil
}

// Applied returns the revision of the database alone, all of which is committed.
func (d *Dir) Applied() ids.Revision { return revisionOf(d.Content) }

// revisionOf allows for a compaction that has removed the last versions. A new etcd is at revision 1.
func revisionOf(c *etcdfile.Content) ids.Revision { return max(c.Last, c.Finished, c.Scheduled, 1) }

// Header implements restore.Source. Its ID is the digest.
func (d *Dir) Header() restore.Header { return d.header }

// Versions implements restore.Source. The versions come in the order of their revisions.
func (d *Dir) Versions(_ context.Context, fn func(*restore.Version) error) error {
	db, err := etcdfile.Open(d.file, d.size) // each call needs its own read buffers
	if err != nil {
		return err
	}
	var v restore.Version
	err = db.Versions(func(r etcdfile.Revision, kv *etcdfile.KeyValue, _ []byte) error {
		v = restore.Version{Key: kv.Key, Mod: r.Main, Op: r.Sub, Tombstone: r.Tombstone}
		if !r.Tombstone {
			v.Create, v.Version.Version, v.Lease, v.Value = kv.Create, kv.Version, kv.Lease, kv.Value
		}
		return fn(&v)
	})
	for i := 0; i < len(d.tail) && err == nil; i++ {
		v = d.tail[i]
		err = fn(&v)
	}
	return err
}

// Close releases the directory.
func (d *Dir) Close() error {
	if d.file == nil {
		return nil
	}
	return d.file.Close()
}

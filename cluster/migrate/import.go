package migrate

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/backup/etcddir"
	"github.com/pontoon-kv/pontoon/backup/restore"
	"github.com/pontoon-kv/pontoon/cluster/adopt/adoptions"
	"github.com/pontoon-kv/pontoon/cluster/bootstrap"
	"github.com/pontoon-kv/pontoon/internal/text/flagerr"
	"github.com/pontoon-kv/pontoon/storage"
	"go.uber.org/zap"
)

// Target is the data directory that receives an import, with the flags of its cluster.
type Target struct {
	bootstrap.Config
	FS       vfs.FS // nil: the machine's file system
	DiskFree func() (free, total uint64, err error)
	// Labels are the node's. AllowExcluded accepts replicas even if a restored placement rule excludes those labels.
	Labels        map[string]string
	AllowExcluded bool
}

// Import writes a history to the target, for the inherited cluster or, if that is nil, the one that the flags describe.
// progress may be nil.
func (t *Target) Import(
	ctx context.Context, from restore.Source, inherited *bootstrap.Inheritance, progress func(restore.Progress),
) (*restore.Result, error) {
	var before *bootstrap.History
	if inherited != nil {
		before = &bootstrap.History{Inherited: inherited}
	}
	plan, err := bootstrap.NewPlan(&t.Config, before)
	if err != nil {
		return nil, err
	}
	h := from.Header()
	if _, err := etcddir.LoadUsers(h.Auth); err != nil {
		return nil, flagerr.Invalid("import", "failed to import users and roles: %v", err).Fix("skip them with --without-auth")
	}
	shares := 0
	// A migration may stream its source from a peer, which is possible only once.
	if inherited == nil || inherited.Chosen == nil {
		shares = plan.Shares()
	}
	closed, from := adoptions.NewRestore(from)
	result, err := restore.Run(ctx, restore.Options{
		Source: from, Scratch: filepath.Join(t.DataDir, ImportDir), Splits: t.Splits, Progress: progress, Shares: shares,
		Engine: storage.Config{
			Dir: filepath.Join(t.DataDir, EngineDir), FS: t.FS, CacheBytes: importCacheBytes, DiskFree: t.DiskFree,
			MemTableBytes: importMemTableBytes, Logger: t.Logger, Name: "data",
		},
		Has: plan.HasShare, HasSystem: plan.HasShare(0),
		Finish: func(r *restore.Result) ([]storage.RangeState, map[string][]byte, error) {
			settings, err := closed.Settings(ctx, t.tempDir())
			if err != nil {
				return nil, nil, err
			}
			record := &bootstrap.History{
				ID: h.ID[:], Revision: h.Revision, Floor: h.Floor, JumpPast: h.JumpPast, Cuts: r.Cuts, Auth: h.Auth,
				Settings: settings, Inherited: inherited, Shares: r.Shares, Term: termAfter(inherited),
			}
			final, err := record.Finish(&t.Config, plan)
			if err != nil {
				return nil, nil, err
			}
			value, err := json.Marshal(record)
			_, ranges := final.Local()
			return ranges, map[string][]byte{bootstrap.HistoryName: value}, err
		},
	})
	return result, OpenError(t.DataDir, err)
}

// tempDir returns a directory of the machine's file system for the files of an import, or "" for the system's.
func (t *Target) tempDir() string {
	if t.FS != nil && t.FS != vfs.Default {
		return ""
	}
	return filepath.Join(t.DataDir, ImportDir)
}

// importCacheBytes is enough for an engine that is written once, from front to back.
const importCacheBytes = 32 << 20

// importMemTableBytes is small because the data bypass the memtable, and the engine reserves as much disk space
// for its log.
const importMemTableBytes = 1 << 20

// termAfter returns a term above those that clients have seen from an earlier cluster with the same ID. Patroni,
// for one, rejects every response with a lower term. The index in a status, which is the revision plus the term,
// must not fall either. i may be nil.
func termAfter(i *bootstrap.Inheritance) uint64 {
	if i != nil && i.Chosen != nil && !i.Lossy {
		// The state has every committed entry. All members compute the same term, which saves an election.
		return i.Chosen.Term + i.Chosen.Index - min(i.Chosen.Index, uint64(i.Chosen.Revision))
	}
	// A snapshot does not say how far its cluster went afterwards, nor how often it was restored before. But no
	// cluster's term grows as fast as the time in microseconds, which still is exact as a number in JavaScript.
	return uint64(max(time.Now().UnixMicro(), 0))
}

// importStaged imports a history into a staging directory, and logs the progress.
func (t *Target) importStaged(ctx context.Context, staging string, from restore.Source, i *bootstrap.Inheritance) error {
	staged, report := *t, Progress(t.Logger)
	staged.DataDir = staging
	steps := [...]string{restore.StepRead: "sorting keys", restore.StepWrite: "writing tables", restore.StepCheck: "verifying tables"}
	r, err := staged.Import(ctx, from, i, func(p restore.Progress) { report(steps[p.Step], p.Done, p.Total) })
	if err == nil {
		h := from.Header()
		t.Logger.Info("imported the data", zap.Int64("revision", int64(h.Revision)), zap.Int64("keys", r.Keys),
			zap.Int64("leases", r.Leases), zap.Int("users", len(h.Auth.Users)+len(h.Auth.Namespaced)),
			zap.Int("ranges", len(r.Cuts)+1))
	}
	return err
}

// HasData reports whether a data directory has the data of a node, or a complete import.
func HasData(disk vfs.FS, dataDir string) bool {
	inside, err := disk.List(filepath.Join(dataDir, EngineDir))
	return err == nil && len(inside) > 0 && !slices.Contains(inside, storage.CreatingName)
}

// OpenError explains an error that is caused by a data directory that this process may not write. The engine notices
// that when it locks the directory, and would blame another process. Other errors pass unchanged.
func OpenError(dataDir string, err error) error {
	if !errors.Is(err, fs.ErrPermission) && !errors.Is(err, syscall.EROFS) {
		return err
	}
	if locked := new(storage.LockedError); errors.As(err, &locked) {
		err = locked.Cause
	}
	return flagerr.Invalid("data-dir", "%s is not writable by this process, which runs as user %d: %v",
		dataDir, os.Getuid(), err).
		Fix("change its owner with chown -R, and check that its disk is not mounted read-only")
}

package salvage

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/cluster/recovery"
	"github.com/pontoon-kv/pontoon/cluster/recovery/claimfile"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/peer/identity"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// copyDir copies a node's data. Tables never change, so they are linked where the disk allows it.
func copyDir(disk vfs.FS, from, to string) error {
	names, err := disk.List(from)
	if err != nil {
		return err
	}
	if err := disk.MkdirAll(to, 0o700); err != nil {
		return err
	}
	for _, name := range names {
		src, dst := disk.PathJoin(from, name), disk.PathJoin(to, name)
		info, err := disk.Stat(src)
		switch {
		case errors.Is(err, fs.ErrNotExist):
			continue // a link that leads nowhere
		case err != nil:
			return err
		case info.IsDir():
			err = copyDir(disk, src, dst)
		case !info.Mode().IsRegular():
			continue // such as the socket of a node that was killed
		case strings.HasSuffix(name, ".sst"), strings.HasSuffix(name, ".blob"):
			err = vfs.LinkOrCopy(disk, src, dst)
		case name != "LOCK":
			err = copyFile(disk, src, dst)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func copyFile(disk vfs.FS, from, to string) (err error) {
	src, err := disk.Open(from)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, src.Close()) }()
	dst, err := disk.Create(to, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	_, err = io.Copy(dst, src)
	return errors.Join(err, dst.Close())
}

// checkDir returns an error unless dir is the data directory of a stopped node.
func checkDir(disk vfs.FS, dir string) error {
	engine := (&node.Config{DataDir: dir}).EngineDir()
	names, err := disk.List(engine)
	if errors.Is(err, fs.ErrPermission) {
		return fmt.Errorf("failed to read %s: %w", dir, err)
	}
	if err != nil || len(names) == 0 {
		return fmt.Errorf("%s is not the data directory of a node: %s is missing or empty", dir, engine)
	}
	lock, err := disk.Lock(disk.PathJoin(engine, "LOCK"))
	switch {
	case errors.Is(err, syscall.EROFS): // a disk that was mounted read-only to rescue it
		return nil
	case err != nil:
		return fmt.Errorf("%s is in use: stop its node first (%w)", dir, err)
	}
	return lock.Close()
}

// copied is the copy of a node's data directory.
type copied struct {
	dir        string // the original
	cfg        node.Config
	origin     node.Origin
	data, meta *storage.Engine // nil while closed; meta is the placement engine
	damage     []string        // corruption that was found; the copy may lack acknowledged writes

	// The state before any log was replayed; see inspect.
	found    []*recovery.Replica
	applied  []claimfile.Claim
	recorded []claimfile.File
	seen     ids.Revision // of the newest write
	reused   ids.Revision // see recovery.DropReusedRevisions

	marks    identity.Disk
	unpaired bool // it has no placement engine, so it is behind its marks without having been rolled back
	// rolledBack says that another node remembers a later state of this disk. Then imagedIn is the incarnation during
	// which it was copied.
	rolledBack bool
	imagedIn   uint64
	// refutedIn is the first incarnation whose claims show that it has run after the restore, or 0.
	refutedIn uint64
	// misled says that the node has accepted a peer that ran on a rolled-back directory.
	misled bool
}

func (c *copied) unusable(err error) error {
	if corrupt := new(storage.CorruptError); errors.As(err, &corrupt) { // its remedy is this command
		return fmt.Errorf("failed to read %s, which is corrupt: %w; retry without this directory, or restore a backup",
			c.dir, corrupt.Cause)
	}
	return fmt.Errorf("failed to read %s: %w; retry without this directory", c.dir, err)
}

// engineCacheBytes is the block cache of one copy. All copies are open at once, and each block is read once.
const engineCacheBytes = 64 << 20

// copyAll copies and opens the directories. The caller removes the copies that it returns, even after an error.
func (o *Options) copyAll() (copies []*copied, err error) {
	for i, dir := range o.Dirs {
		if slices.Contains(o.Dirs[:i], dir) {
			return copies, fmt.Errorf("%s is specified twice", dir)
		}
		if err := checkDir(o.FS, dir); err != nil {
			return copies, err
		}
		c := &copied{dir: dir, cfg: node.Default()}
		c.cfg.FS, c.cfg.Logger, c.cfg.Headless, c.cfg.CacheBytes = o.FS, o.Logger, true, engineCacheBytes
		c.cfg.Clock = clock.NewVirtual(1, time.Hour) // the copies share one process, and simulations replay with Go's time
		if c.cfg.DataDir, err = o.scratchFor(i); err != nil {
			return copies, err
		}
		copies = append(copies, c)
		if err := copyDir(o.FS, dir, c.cfg.DataDir); err != nil {
			return copies, fmt.Errorf("failed to copy %s: %w; use --scratch-dir to work elsewhere", dir, err)
		}
		if err := c.open(); err != nil {
			return copies, c.unusable(err)
		}
		for _, other := range copies[:i] {
			if err := c.belongsWith(other); err != nil {
				return copies, err
			}
		}
	}
	return copies, nil
}

// scratchFor returns the directory for the copy of Dirs[i].
func (o *Options) scratchFor(i int) (string, error) {
	to := o.Dirs[i] + ".salvage"
	if o.Scratch != "" {
		to = o.FS.PathJoin(o.Scratch, fmt.Sprintf("%d.salvage", i+1))
	}
	for _, dir := range o.Dirs {
		if within(to, dir) {
			return "", fmt.Errorf("invalid scratch directory %s: expected one outside of %s; use --scratch-dir", to, dir)
		}
	}
	if names, err := o.FS.List(to); err == nil && len(names) > 0 {
		return "", fmt.Errorf("%s exists: another salvage is using it, or was killed; if so, remove it", to)
	}
	return to, nil
}

func within(path, dir string) bool {
	path, _ = filepath.Abs(path) // without a working directory, the copy fails anyway
	dir, _ = filepath.Abs(dir)
	rel, err := filepath.Rel(dir, path)
	return err == nil && filepath.IsLocal(rel)
}

// openEngine opens one engine of the copy, with as much of its data as can be trusted.
func (c *copied) openEngine(dir string) (*storage.Engine, error) {
	if names, _ := c.cfg.FS.List(dir); len(names) > 0 { // otherwise Open creates it, or reports the error
		damage, err := storage.PrepareSalvage(c.cfg.FS, dir)
		if err != nil {
			return nil, err
		}
		if damage != "" {
			c.noteDamage(dir, damage)
		}
	}
	return storage.Open(storage.Config{Dir: dir, FS: c.cfg.FS, CacheBytes: engineCacheBytes, KeepGarbage: true, Logger: c.cfg.Logger})
}

func (c *copied) noteDamage(engine, what string) {
	c.damage = append(c.damage, fmt.Sprintf("%s is corrupt: %s", c.cfg.FS.PathJoin(c.dir, c.cfg.FS.PathBase(engine)), what))
}

func (c *copied) open() (err error) {
	if c.data, err = c.openEngine(c.cfg.EngineDir()); err != nil {
		return err
	}
	names, _ := c.cfg.FS.List(c.cfg.PlacementDir()) // openEngine reports the error
	c.unpaired = len(names) == 0
	c.meta, err = c.openEngine(c.cfg.PlacementDir())
	if corrupt := new(storage.CorruptError); errors.As(err, &corrupt) { // the keys do not depend on it
		c.noteDamage(c.cfg.PlacementDir(), fmt.Sprintf("left out: %v", corrupt.Cause))
		if err = c.cfg.FS.RemoveAll(c.cfg.PlacementDir()); err == nil {
			c.meta, err = c.openEngine(c.cfg.PlacementDir())
		}
	}
	if err != nil {
		return err
	}
	engines := []identity.Engine{{Values: c.data, Progress: &c.data.Progress}, {Values: c.meta, Progress: &c.meta.Progress}}
	if c.marks, err = identity.Read(engines...); err != nil {
		return err
	}
	if err := node.Unpair(c.data); err != nil {
		return err
	}
	if c.origin, err = node.OriginOf(c.data); err != nil {
		return err
	}
	if _, there, err := c.meta.Range(ids.PlacementRange); err != nil || !there {
		return err
	}
	k, _, err := recovery.ReadCatalog(c.meta)
	if err != nil {
		return err
	}
	for _, n := range k.Nodes() {
		if n.DiskID != 0 && n.ID != c.origin.Node {
			c.origin.Disks[n.ID] = n.DiskID
		}
	}
	return nil
}

func (c *copied) close() (err error) {
	for _, e := range []*storage.Engine{c.data, c.meta} {
		if e != nil {
			err = errors.Join(err, e.Close())
		}
	}
	c.data, c.meta = nil, nil
	return err
}

// belongsWith returns an error unless two directories are of different nodes of one cluster.
func (c *copied) belongsWith(other *copied) error {
	same := c.origin.ClusterID == other.origin.ClusterID
	for id, disk := range c.origin.Disks {
		if known, ok := other.origin.Disks[id]; ok && known != disk {
			same = false // a node never changes its disk
		}
	}
	switch {
	case !same:
		return fmt.Errorf("%s and %s belong to different clusters: specify the directories of one cluster only",
			other.dir, c.dir)
	case c.origin.Node == other.origin.Node:
		return fmt.Errorf("%s and %s are copies of the same node, %s: specify only the newer one",
			other.dir, c.dir, c.origin.Name)
	}
	return nil
}

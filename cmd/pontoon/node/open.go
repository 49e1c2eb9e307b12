package node

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/migrate"
	"github.com/pontoon-kv/pontoon/storage"
)

// openEngines opens the data directory and finds out which node it belongs to. An empty directory gets the
// identity of a node that joins a cluster, or of one that founds a cluster. The second kind becomes valid
// only after the other nodes have answered, see found.go.
func (n *Node) openEngines() error {
	c := &n.cfg
	if err := prepareDataDir(n); err != nil {
		return err
	}
	if err := c.checkDataDir(); err != nil {
		return err
	}
	// A process that was killed at the end of an import has left its runs.
	if err := c.disk().RemoveAll(filepath.Join(c.DataDir, importDir)); err != nil {
		return c.openError(err)
	}
	if err := n.openData(); err != nil {
		return err
	}
	id, known, err := loadIdentity(n.data)
	replaced := known && wasAddedAgain(n, &id)
	switch {
	case err != nil:
		return err
	case id.Removed && !c.SameForAll() && !replaced:
		return ErrRemoved
	case id.Removed, replaced:
		known = false
		if err = (bootstrapper{n}).putAside(); err == nil {
			err = bootstrapper{n}.openFirst()
		}
	case known:
		n.saved = true
		if err := n.checkPlacementDir(); err != nil {
			return err
		}
		if err := forgetImportedUsers(n.data); err != nil {
			return err
		}
		if err := n.registrar.restart(id); err != nil {
			return err
		}
		err = n.openPlacementEngine()
	default:
		err = bootstrapper{n}.openFirst()
	}
	if err != nil {
		return err
	}
	if err := n.pairEngines(known); err != nil {
		return err
	}
	rememberEtcd(c)
	if !known {
		makeMemberDir(c)
		if err := chooseOwnerSocket(c, n.data); err != nil {
			return err
		}
	}
	n.incarnation, err = nextIncarnation(n.data)
	return err
}

func (n *Node) openData() (err error) {
	c := &n.cfg
	n.data, err = storage.Open(storage.Config{
		Dir: c.EngineDir(), FS: c.FS, CacheBytes: c.CacheBytes, MemTableBytes: c.MemTableBytes,
		MaxCompactions: c.Compactions,
		SyncDelay:      c.SyncDelay, DiskFree: c.DiskFree, QuotaBytes: c.QuotaBytes,
		Logger: n.log, Registerer: n.cfg.Registerer, Etcd: n.etcd.disk, Name: "data", OnFatal: n.fail,
	})
	return c.openError(err)
}

func (n *Node) openPlacementEngine() (err error) {
	c := &n.cfg
	n.placementEngine, err = storage.Open(storage.Config{
		Dir: c.PlacementDir(), FS: c.FS, CacheBytes: max(c.CacheBytes/16, 1<<20),
		MemTableBytes: max(c.MemTableBytes/16, 1<<20), SyncDelay: c.SyncDelay,
		Logger: n.log, Registerer: n.cfg.Registerer, Etcd: n.etcd.disk, Name: "placement", OnFatal: n.fail,
	})
	return c.openError(err)
}

// openError returns a clear error for a directory that this process may not write. The engine notices this
// when it locks the directory, and reports another process's lock.
func (c *Config) openError(err error) error {
	if !errors.Is(err, fs.ErrPermission) && !errors.Is(err, syscall.EROFS) {
		return err
	}
	if locked := new(storage.LockedError); errors.As(err, &locked) {
		err = locked.Cause
	}
	return invalid("data-dir", "%s is not writable by this process, which runs as user %d: %v",
		c.DataDir, os.Getuid(), err).
		Fix("change its owner with chown -R, and check that its disk is not mounted read-only")
}

func (c *Config) disk() vfs.FS {
	if c.FS != nil {
		return c.FS
	}
	return vfs.Default
}

// The directories below --data-dir: two of this node, and that of etcd.
const (
	engineDir    = migrate.EngineDir
	placementDir = migrate.PlacementDir
	etcdDir      = "member"
	// importDir exists while an import is under way, and after one that did not finish.
	importDir = "import"
)

// ran reports whether a node has run on the data directory. If so, the flags that describe the first start
// have no effect.
func (c *Config) ran() bool {
	inside, err := c.disk().List(c.PlacementDir())
	return err == nil && len(inside) > 0
}

// checkFirstStart is the part of Validate that applies only to the first start.
func (c *Config) checkFirstStart() *ConfigError {
	if c.ran() || c.hasEtcd() || c.HasData() { // openFirst checks them if the import needs them
		return nil
	}
	return c.checkBootstrapping()
}

func (c *Config) checkBootstrapping() *ConfigError {
	if err := c.checkCluster(); err != nil {
		return err
	}
	return c.checkSplits()
}

// checkDataDir refuses a directory with data that this node would not find. It runs before anything is
// written there.
func (c *Config) checkDataDir() error {
	names, err := c.disk().List(c.DataDir)
	if info, found := c.disk().Stat(c.DataDir); found == nil && !info.IsDir() {
		return invalid("data-dir", "%s is a file", c.DataDir).Fix("use a directory")
	}
	if err != nil {
		// The directory does not exist yet. If it cannot be created, the engine reports that.
		return nil
	}
	has := func(dir string) bool {
		inside, err := c.disk().List(c.disk().PathJoin(c.DataDir, dir))
		return slices.Contains(names, dir) && err == nil && len(inside) > 0
	}
	switch {
	case slices.Contains(names, importDir) && !c.HasData():
		return invalid("data-dir", "%s has an import that did not finish", c.DataDir).
			Fix("run `pontoon import` again, or remove the directory to start without the data")
	case has(engineDir):
		return nil
	case has(placementDir):
		return invalid("data-dir", "%s has placement/ but no data/: a part of it is missing", c.DataDir).
			Fix("restore the whole directory, or start with an empty one and replace the member")
	case has(etcdDir) && !c.hasEtcd():
		return invalid("data-dir", "%s has the data of an etcd member, but no member/snap/db to migrate", c.DataDir).
			Fix("restore the whole directory, or move member/ away to start without its data")
	}
	return nil
}

// checkPlacementDir refuses to start without the placement group's engine if there was one. That engine has
// the votes of this node's replica. Every process creates it before it counts itself (nextIncarnation).
func (n *Node) checkPlacementDir() error {
	if _, ran, err := n.data.GetNodeValue(incarnationName); err != nil || !ran {
		return err
	}
	names, err := n.cfg.disk().List(n.cfg.PlacementDir())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if len(names) > 0 {
		return nil
	}
	return invalid("data-dir", "%s has data/ but no placement/: a part of it is missing", n.cfg.DataDir).
		Fix("restore the whole directory, or start with an empty one and replace the member")
}

// pairName is a node-local value that is the same random number in both engines of a node.
const pairName = "pair"

// pairEngines makes sure that the placement engine is the one that belongs to the data engine. An empty one,
// or another node's, would not have this node's votes. established says that the data engine had an identity
// before this start; until then, a crash may leave either engine without the other.
func (n *Node) pairEngines(established bool) error {
	want, _, err := n.data.GetNodeValue(pairName)
	if err != nil {
		return err
	}
	paired := len(want) > 0
	got, _, err := n.placementEngine.GetNodeValue(pairName)
	switch {
	case err != nil:
		return err
	case paired && bytes.Equal(got, want):
		return nil
	case paired && established:
		return &storage.CorruptError{Dir: n.cfg.DataDir, Cause: errors.New("placement/ is empty or belongs to another node than data/")}
	case !paired:
		want = binary.BigEndian.AppendUint64(nil, randomID())
	}
	if err := n.placementEngine.SetNodeValue(pairName, want); err != nil {
		return err
	}
	return n.data.SetNodeValue(pairName, want)
}

// Unpair lets a data engine start with any placement engine. It is for salvage, whose copies never rejoin
// their cluster.
func Unpair(data *storage.Engine) error { return data.SetNodeValue(pairName, nil) }

package node

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/cluster/bootstrap"
	"github.com/pontoon-kv/pontoon/cluster/migrate"
	"github.com/pontoon-kv/pontoon/internal/peer/identity"
	"github.com/pontoon-kv/pontoon/storage"
	"go.uber.org/zap"
)

// engines opens the two engines of a data directory, and reopens them if the first start has to discard their data.
type engines struct {
	cfg     *Config
	metrics *storage.EtcdMetrics
	onFatal func(error)

	data, placement *storage.Engine // nil while closed
}

// openEngines opens the data directory and determines the node's identity. An empty directory gets one by joining a
// cluster, or a draft for bootstrapCluster.
func (n *Node) openEngines() error {
	c := &n.cfg
	if err := prepareDataDir(n); err != nil {
		return err
	}
	if err := c.checkDataDir(); err != nil {
		return err
	}
	// A process that was killed at the end of an import leaves its sorted runs behind.
	if err := c.disk().RemoveAll(filepath.Join(c.DataDir, importDir)); err != nil {
		return c.openError(err)
	}
	e := &engines{cfg: c, metrics: n.etcd.disk, onFatal: n.fail}
	defer func() { n.data, n.placementEngine = e.data, e.placement }() // also after an error, for Close
	if err := e.openData(); err != nil {
		return err
	}
	id, known, err := bootstrap.LoadIdentity(e.data)
	replaced := known && wasAddedAgain(c, id)
	switch {
	case err != nil:
		return err
	case id.Removed && !c.SameForAll() && !replaced:
		return ErrRemoved
	case id.Removed, replaced:
		known = false
		if err = e.moveAside(); err == nil {
			err = n.openFirst(e)
		}
	case known:
		if err := e.checkPlacementDir(); err != nil {
			return err
		}
		if err := bootstrap.ForgetImportedUsers(e.data); err != nil {
			return err
		}
		if err := n.registrar.restart(id); err != nil {
			return err
		}
		err = e.openPlacement()
	default:
		err = n.openFirst(e)
	}
	if err != nil {
		return err
	}
	if err := e.pair(known); err != nil {
		return err
	}
	rememberEtcd(c)
	if !known {
		makeMemberDir(c)
		if err := chooseOwnerSocket(c, e.data); err != nil {
			return err
		}
	}
	n.incarnation, err = nextIncarnation(e.data)
	return err
}

// openFirst gives an empty data directory its identity.
func (n *Node) openFirst(e *engines) error {
	c := &n.cfg
	history, err := bootstrap.LoadHistory(e.data)
	if err != nil {
		return err
	}
	inherited, urls := history.Inheritance(), urlStrings(c.AdvertisePeerURLs)
	if inherited == nil {
		if err := c.checkBootstrapping(); err != nil {
			return err
		}
		if c.joinsAsListed() {
			c.AdvertiseOwnEntry()
		}
		urls = urlStrings(c.AdvertisePeerURLs)
	}
	if err := e.openPlacement(); err != nil {
		return err
	}
	switch {
	case inherited != nil:
		urls = inherited.PeerURLs(urls, urlStrings(Default().AdvertisePeerURLs))
		n.boot, err = e.prepareBootstrap(history)
	case c.Joins():
		stop := serveWhileJoining(n)
		n.id, err = e.join(history)
		stop()
		n.registrar.stored.Store(&n.id)
	default:
		n.boot, err = e.prepareBootstrap(history)
	}
	if n.boot != nil {
		n.id = n.boot.Identity
	}
	n.address.Begin(urls, nil, false)
	return err
}

// prepareBootstrap prepares the engines for a new cluster. h is nil if that starts empty.
func (e *engines) prepareBootstrap(h *bootstrap.History) (*bootstrap.Bootstrapper, error) {
	plan, err := e.cfg.plan(h)
	if err != nil {
		return nil, err
	}
	flags := e.cfg.bootstrapConfig()
	if err := h.Check(flags, plan); err != nil {
		return nil, err
	}
	if plan.EnablesAuth && !e.cfg.SameForAll() { // otherwise the node may yet find a cluster to join, and need no password
		if _, err := e.cfg.readRootPassword(); err != nil {
			return nil, err
		}
	}
	if err := e.clearLeftovers(plan, h); err != nil {
		return nil, err
	}
	return bootstrap.Prepare(flags, plan, e.data, e.placement)
}

// join gets an identity from an existing cluster, and saves it. h is the directory's import, or nil.
func (e *engines) join(h *bootstrap.History) (id bootstrap.Identity, err error) {
	c := e.cfg
	if h != nil && !c.SameForAll() {
		return id, c.bootstrapConfig().ImportMismatch()
	}
	if h != nil {
		c.Logger.Warn("discarding the import: this node joins an existing cluster and replicates its data")
	}
	if err := e.clearLeftovers(nil, h); err != nil {
		return id, err
	}
	if err := c.discover(); err != nil {
		return id, err
	}
	if id, err = bootstrap.Join(joinContext(c.context()), c.bootstrapConfig()); err != nil {
		return id, err
	}
	return id, id.Save(e.data)
}

// clearLeftovers replaces the engines with empty ones if they have bootstrap.Leftovers.
func (e *engines) clearLeftovers(plan *bootstrap.Plan, h *bootstrap.History) error {
	c := e.cfg
	if found, err := bootstrap.Leftovers(c.bootstrapConfig(), plan, h, e.data, e.placement); err != nil || !found {
		return err
	}
	c.Logger.Info("cleaning up after an interrupted start", zap.String("data-dir", c.DataDir))
	if err := errors.Join(e.data.Close(), e.placement.Close()); err != nil {
		return err
	}
	e.data, e.placement = nil, nil
	if err := errors.Join(c.disk().RemoveAll(c.PlacementDir()), c.disk().RemoveAll(c.EngineDir())); err != nil {
		return fmt.Errorf("failed to clear %s: %w", c.DataDir, err)
	}
	if err := e.openData(); err != nil {
		return err
	}
	return e.openPlacement()
}

func (e *engines) openData() (err error) {
	c := e.cfg
	e.data, err = storage.Open(storage.Config{
		Dir: c.EngineDir(), FS: c.FS, CacheBytes: c.CacheBytes, MemTableBytes: c.MemTableBytes,
		MaxCompactions: c.Compactions,
		SyncDelay:      c.SyncDelay, DiskFree: c.DiskFree, QuotaBytes: c.QuotaBytes,
		Logger: c.Logger, Registerer: e.cfg.Registerer, Etcd: e.metrics, Name: "data", OnFatal: e.onFatal,
	})
	return c.openError(err)
}

func (e *engines) openPlacement() (err error) {
	c := e.cfg
	e.placement, err = storage.Open(storage.Config{
		Dir: c.PlacementDir(), FS: c.FS, CacheBytes: max(c.CacheBytes/16, 1<<20),
		MemTableBytes: max(c.MemTableBytes/16, 1<<20), SyncDelay: c.SyncDelay, DiskFree: c.DiskFree,
		Logger: c.Logger, Registerer: e.cfg.Registerer, Etcd: e.metrics, Name: "placement", OnFatal: e.onFatal,
	})
	return c.openError(err)
}

func (c *Config) openError(err error) error { return migrate.OpenError(c.DataDir, err) }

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
	importDir    = migrate.ImportDir
)

// ran reports whether a node has run on the data directory. If so, the flags of the first start have no effect.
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

// checkDataDir rejects a directory whose data this node would ignore. It runs before anything is written there.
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

// checkPlacementDir fails if the placement engine, which has the votes of this node's placement replica, has
// disappeared. Every start creates it before nextIncarnation, so it must exist if an incarnation is stored.
func (e *engines) checkPlacementDir() error {
	if _, ran, err := e.data.GetNodeValue(incarnationName); err != nil || !ran {
		return err
	}
	names, err := e.cfg.disk().List(e.cfg.PlacementDir())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if len(names) > 0 {
		return nil
	}
	return invalid("data-dir", "%s has data/ but no placement/: a part of it is missing", e.cfg.DataDir).
		Fix("restore the whole directory, or start with an empty one and replace the member")
}

// pairName is a node-local value that is the same random number in both engines of a node.
const pairName = "pair"

// pair checks that the placement engine belongs to the data engine. An empty one, or another node's, would lack this
// node's votes. established is set if the data engine had an identity before this start; until then, a crash may leave
// either engine without the other.
func (e *engines) pair(established bool) error {
	want, _, err := e.data.GetNodeValue(pairName)
	if err != nil {
		return err
	}
	paired := len(want) > 0
	got, _, err := e.placement.GetNodeValue(pairName)
	switch {
	case err != nil:
		return err
	case paired && bytes.Equal(got, want):
		return nil
	case paired && established:
		return &storage.CorruptError{Dir: e.cfg.DataDir, Cause: errors.New("placement/ is empty or belongs to another node than data/")}
	case !paired:
		want = binary.BigEndian.AppendUint64(nil, bootstrap.RandomID())
	}
	if err := e.placement.SetNodeValue(pairName, want); err != nil {
		return err
	}
	return e.data.SetNodeValue(pairName, want)
}

// Unpair lets a data engine start with any placement engine and any peers. It is for salvage, whose copies never
// rejoin their cluster.
func Unpair(data *storage.Engine) error {
	return errors.Join(data.SetNodeValue(pairName, nil), identity.Reset(identityEngine(data)))
}

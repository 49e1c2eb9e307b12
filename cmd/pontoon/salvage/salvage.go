package salvage

import (
	"context"
	"errors"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"go.uber.org/zap"
)

// Options say what to save, and how.
type Options struct {
	Dirs   []string // data directories of nodes that have stopped
	FS     vfs.FS   // nil: the machine's
	Logger *zap.Logger
	// Confirm gets what the directories have, before anything is started. Its error ends the call.
	Confirm func(*Survey) error
	// Progress may be called often, with the bytes that were read.
	Progress func(read int64)
	// Scratch is the directory for the copies. By default each is next to its original.
	Scratch string
	// Partial accepts a Survey with Missing set.
	Partial bool
	// WithoutAuth accepts that the users and roles are lost, because no directory has the placement group.
	WithoutAuth bool
	Rewind      Rewind
}

// standstill is the time without progress after which salvage fails.
const standstill = time.Minute

var errUsersLost = errors.New("no directory has the users and roles, so anyone could read and write the restored keys: " +
	"add the directory of a node with a replica of the placement group, or pass --without-auth")

var errNeverServed = errors.New("the data is from before the new cluster stored root's password, so it has no client's writes: " +
	"start the other nodes, or create the cluster again in empty data directories")

var errStandstill = errors.New("failed to read the copies: no progress for a minute; --verbose shows why")

// Save passes a snapshot of the data in the directories to use. It works on copies, and removes them at the
// end.
func Save(ctx context.Context, o Options, use func(*backup.Snapshot) error) (err error) {
	if len(o.Dirs) == 0 {
		return errors.New("no data directories to salvage")
	}
	if o.FS == nil {
		o.FS = vfs.Default
	}
	if o.Logger == nil {
		o.Logger = zap.NewNop()
	}
	copies, err := o.copyAll()
	defer func() {
		for _, c := range copies {
			err = errors.Join(err, c.close(), o.FS.RemoveAll(c.cfg.DataDir))
		}
	}()
	if err != nil {
		return err
	}
	v, err := findSurvivors(ctx, copies)
	if err != nil {
		return err
	}
	if v.usersCopy().NeedsRootPassword() { // the copies would never become ready
		return errNeverServed
	}
	s, err := v.survey()
	if err != nil {
		return err
	}
	past, err := v.choose(ctx, s, o.Rewind)
	if err != nil {
		return err
	}
	if v.fork != nil && !v.savesEverything(s) {
		return v.fork.refusal()
	}
	if err := o.Confirm(s); err != nil {
		return err
	}
	if s.Missing != nil && !o.Partial {
		return s.Missing
	}
	if v.plan.Placement == nil && !o.WithoutAuth {
		return errUsersLost
	}
	if s.refusal != nil {
		return s.refusal
	}
	if past != nil {
		return past.save(ctx, &o, use)
	}
	err = v.rebuild(s.SkipsAhead)
	for _, c := range copies {
		err = errors.Join(err, c.close())
	}
	if err != nil {
		return err
	}
	return o.run(ctx, v, use)
}

// run starts the nodes on their copies and takes a snapshot.
func (o *Options) run(ctx context.Context, v *survivors, use func(*backup.Snapshot) error) (err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	idle := time.AfterFunc(standstill, func() { cancel(errStandstill) })
	defer idle.Stop()
	defer func() {
		if errors.Is(context.Cause(ctx), errStandstill) && err != nil {
			err = errStandstill
		}
	}()

	net := simnet.New(simnet.Options{LivenessTimeout: node.Default().ElectionTimeout})
	defer net.Close()
	running, err := startAll(ctx, v.copies, net)
	defer func() {
		for _, n := range running {
			err = errors.Join(err, n.Close())
		}
	}()
	if err != nil {
		return err
	}
	cfg := v.withCatalog(running[0].BackupConfig())
	cfg.Dir, cfg.Space = cfg.FS.PathJoin(v.copies[0].cfg.DataDir, "salvage"), nil
	users, err := cfg.Auth(ctx)
	if err != nil {
		return err
	}
	cfg.Cluster = withoutPredecessors{cfg.Cluster, users.Tenants}
	listLeases := cfg.Leases
	cfg.Leases = func(ctx context.Context) ([]etcdfile.Lease, error) {
		leases, err := listLeases(ctx)
		return v.withStrayLeases(leases), err
	}
	service, err := backup.New(cfg)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, service.Close()) }()
	progress := func(read int64) {
		idle.Reset(standstill)
		if o.Progress != nil {
			o.Progress(read)
		}
	}
	return service.Snapshot(ctx, backup.Options{Progress: progress}, func(snap *backup.Snapshot) error {
		idle.Stop()
		// The file may not show the last write, if that was a deletion. Later revisions are those of the copies' own cluster.
		snap.LastWrite = max(v.newestSaved(), v.catalog.Floor())
		return use(snap)
	})
}

// startAll starts the nodes on their copies, and waits until they serve. The caller closes those that it
// returns, also after an error.
func startAll(ctx context.Context, copies []*copied, net *simnet.Network) (running []*node.Node, err error) {
	for _, c := range copies {
		cfg := c.cfg
		cfg.AutoCompaction.Never = true
		cfg.Balance.Paused = map[string]bool{}
		for _, name := range balancer.Schedulers() {
			cfg.Balance.Paused[name] = true // new replicas would only take disk space
		}
		cfg.Transport = func(p node.TransportParams) (node.PeerTransport, error) {
			return net.Join(p.Self, p.Incarnation, simnet.WithDisk(p.DiskID)), nil
		}
		n, err := node.New(cfg)
		if err != nil {
			return running, err
		}
		running = append(running, n)
	}
	for _, n := range running {
		if err := n.Start(ctx); err != nil {
			return running, err
		}
	}
	for _, n := range running {
		select {
		case <-n.Ready():
		case err := <-n.Err():
			return running, err
		case <-ctx.Done():
			return running, context.Cause(ctx)
		}
	}
	return running, nil
}

package backup

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
	"github.com/prometheus/client_golang/prometheus"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Config configures a Service. FS, Dir, Cluster, Leases, Members, Auth and Settings are required.
type Config struct {
	FS  vfs.FS
	Dir string // for sorted versions; the service removes what an earlier process has left there
	// MemoryBytes is the memory that a sort may use (default 64 MiB, or less if Memory has less). The rest spills to
	// disk.
	MemoryBytes int
	// Memory is the node's memory budget for requests. A snapshot waits for its part without a timeout. nil means no
	// limit.
	Memory *budget.Broker
	// IO has the node's budget for background I/O. nil means no limit.
	IO *diskio.Disk

	Cluster Cluster
	Leases  func(ctx context.Context) ([]etcdfile.Lease, error) // with their granted times to live
	Members func(ctx context.Context) ([]etcdfile.Record, error)
	// Auth returns the users, roles and tenants, with all changes and compactions that were acknowledged before the call.
	Auth func(ctx context.Context) (etcdfile.Auth, error)
	// Settings returns the quotas and placement rules, for a file of the whole cluster.
	Settings func(ctx context.Context) (map[string][]byte, error)
	// RevokedLeases returns the leases that have ended recently. It is nil if Leases has all that are known.
	RevokedLeases func(ctx context.Context) ([]RevokedLease, error)
	// TenantDeleted returns the revision in tenancy.DeletionSetting, or 0. It is nil if Cluster has no history before that.
	TenantDeleted func(ctx context.Context) (ids.Revision, error)
	// Space returns the bytes that a snapshot may take on the disk, and how much the node's own data takes.
	// nil: unlimited.
	Space func() (free, data int64)
	// Rooms asks the live nodes for their room, which limits how long history is held. It returns what it has when ctx
	// ends. nil: unlimited.
	Rooms func(ctx context.Context) Rooms
	// Local makes a snapshot from this node's own replicas, with temporary files in dir, and passes it to use. It may
	// be nil; see Options.AllowStale.
	Local  func(ctx context.Context, dir string, progress func(read int64), use func(*Snapshot) error) error
	Logger *zap.Logger
	// Registerer gets the metrics; nil: no metrics.
	Registerer prometheus.Registerer
}

// Service makes snapshots and hashes of the whole cluster on this node.
type Service struct {
	cfg       Config
	metrics   *metrics
	saving    *slot         // held while a snapshot of the operator is made
	hashing   chan struct{} // semaphore of capacity 1: held while a hash is computed
	runs      atomic.Int64  // numbers the directories of sorters
	exports   exportQueue
	downloads *downloads
	// operatorsAwaitingDisk counts the operator's snapshots that have had to wait for disk space, and are not yet made.
	operatorsAwaitingDisk atomic.Int32

	ctx    context.Context // ends with the service
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

// New makes a service.
func New(cfg Config) (*Service, error) {
	if cfg.MemoryBytes <= 0 {
		// A snapshot, a tenant's export and a hash may sort at the same time. The rest is for pieces of backups.
		cfg.MemoryBytes = int(min(memoryDefault, cfg.Memory.Most(budget.Backups)/4))
	}
	if cfg.Logger == nil {
		cfg.Logger = zap.NewNop()
	}
	if err := cfg.FS.RemoveAll(cfg.Dir); err != nil {
		return nil, fmt.Errorf("failed to remove the temporary files of an earlier snapshot: %w", err)
	}
	s := &Service{
		cfg: cfg, metrics: newMetrics(cfg.Registerer),
		saving: newSlot(), hashing: make(chan struct{}, 1), downloads: newDownloads(),
		exports: exportQueue{slot: newSlot(), queued: map[string]chan struct{}{}},
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	return s, nil
}

// Close removes the snapshots that wait for their readers. Calls in progress end with their own contexts.
func (s *Service) Close() error {
	s.cancel()
	s.wg.Wait()
	return nil
}

// sort makes a sorter, which is the caller's to close. It waits for the memory that the sorter takes. space limits its files.
func (s *Service) sort(ctx context.Context, space func() (free, data int64)) (*sorter, error) {
	g, err := s.sortMemory(ctx)
	if err != nil {
		return nil, err
	}
	dir := s.cfg.FS.PathJoin(s.cfg.Dir, strconv.FormatInt(s.runs.Add(1), 10))
	var sorted *sorter
	sorted, err = newSorter(s.cfg.FS, dir, s.cfg.MemoryBytes, func() error {
		free, _ := space()
		return s.enough(int64(sorted.sorted.BufferedBytes()), free)
	})
	sorted.memory = g
	if err != nil {
		return nil, errors.Join(err, sorted.close())
	}
	return sorted, nil
}

func (s *Service) sortMemory(ctx context.Context) (budget.Grant, error) {
	return s.cfg.Memory.Take(ctx, budget.Backups, budget.Flow{}, int64(s.cfg.MemoryBytes))
}

// space is Config.Space with its default.
func (s *Service) space() (free, data int64) {
	if s.cfg.Space == nil {
		return math.MaxInt64, 0
	}
	return s.cfg.Space()
}

func (s *Service) enough(need, free int64) error {
	if need <= free {
		return nil
	}
	return noSpaceError{status.Newf(codes.ResourceExhausted,
		"pontoon: the snapshot needs %d MiB more in %s, but only %d MiB are free beyond what the node reserves: "+
			"free disk space, or use another node",
		need>>20, s.cfg.Dir, max(free, 0)>>20)}
}

// noSpaceError says that the disk has no room for a sorter's files.
type noSpaceError struct{ status *status.Status }

func (e noSpaceError) Error() string { return e.status.Message() }

// GRPCStatus returns the status for the client.
func (e noSpaceError) GRPCStatus() *status.Status { return e.status }

// Options say how a snapshot is made.
type Options struct {
	Scope Scope
	// Tenant is set if a tenant saves its own namespace. The other options, except Abort, are then ignored.
	Tenant *pontoonpb.AuthTenant
	// Resume is the id of a snapshot whose reader was cut off; 0: a new snapshot.
	Resume uint64
	// Keep keeps the snapshot for a while if its reader fails, so that it can be resumed.
	Keep bool
	// Progress may be called often, with the bytes that were read of the cluster.
	Progress func(read int64)
	// Waiting, if set, is told why the snapshot cannot begin yet.
	Waiting func(reason string)
	// Abort, if set, makes the reader of the snapshot fail soon. Without it, the snapshot's files stay until the reader is
	// done, even if the disk fills up.
	Abort func()
	// AllowStale falls back to Config.Local, if there is one, when quorum is lost. Such a snapshot may lack
	// acknowledged writes, and cannot be resumed. It does not apply with a Scope.
	AllowStale bool
}

// Snapshot makes a snapshot of the cluster and passes it to use. Snapshots are made one at a time, but one that waits
// for a range lets others pass, and several can be in use concurrently. A snapshot contains everything that was acknowledged
// before its turn came.
func (s *Service) Snapshot(ctx context.Context, o Options, use func(*Snapshot) error) error {
	if o.Tenant != nil {
		return s.export(ctx, o, use)
	}
	if o.Resume != 0 {
		d, err := s.resume(ctx, &o)
		if err != nil {
			return err
		}
		return s.send(d, &o, use)
	}
	local := o.AllowStale && o.Scope.whole() && s.cfg.Local != nil
	if local && !s.hasQuorum(ctx) {
		return s.local(ctx, &o, use)
	}
	d, err := s.prepare(ctx, s.saving, &o)
	if local && NoQuorum(err) {
		return s.local(ctx, &o, use)
	}
	if err != nil {
		return err
	}
	return s.send(d, &o, use)
}

// Contended reports whether a snapshot is waiting for a download to end. Tenants' own snapshots do not count.
func (s *Service) Contended() bool { return s.saving.waiting.Load() > 0 }

// prepare makes a snapshot in a slot's turn. The caller must pass the result to send.
func (s *Service) prepare(ctx context.Context, in *slot, o *Options) (d *download, err error) {
	err = s.whenRoom(ctx, in, o, func(own *turn) error {
		snap, err := s.make(ctx, own, o)
		if err == nil {
			d = s.newDownload(in, snap, o)
		}
		return err
	})
	return d, err
}

// make reads the cluster into sorted runs. The caller holds the turn, and still does if make succeeds.
func (s *Service) make(ctx context.Context, own *turn, o *Options) (*Snapshot, error) {
	space := s.spaceFor(own.slot)
	if o.Scope.whole() { // a tenant's size is unknown here, but the sorter checks before each spill
		free, data := space()
		if err := s.enough(data, free); err != nil {
			return nil, err
		}
	}
	sorted, err := s.sort(ctx, space)
	if err != nil {
		return nil, err
	}
	own.sorted = sorted
	snap, err := s.read(ctx, own, o)
	own.sorted = nil
	if err == nil {
		err = s.freeMemory(sorted, space)
	}
	if err != nil {
		return nil, errors.Join(err, sorted.close())
	}
	return snap, nil
}

// freeMemory leaves a complete sorter only the memory to read its records, because its download may take hours. The last
// records stay in memory if they are few, or if the disk is tight.
func (s *Service) freeMemory(sorted *sorter, space func() (free, data int64)) error {
	free, _ := space()
	buffered := sorted.sorted.BufferedBytes()
	if buffered > s.cfg.MemoryBytes/downloadsMax && int64(buffered) <= free/2 {
		if err := sorted.sorted.Evict(); err != nil {
			return err
		}
	}
	unused := sorted.memory.Bytes() - int64(sorted.sorted.ReadBytes())
	sorted.memory.Return(max(unused, 0))
	return nil
}

// read reads the cluster. Its history is held only while ranges are read.
func (s *Service) read(ctx context.Context, own *turn, o *Options) (*Snapshot, error) {
	c, err := s.openCut(ctx, inTurn{s.cfg.Cluster, own}, "a snapshot")
	if err != nil {
		return nil, err
	}
	defer c.close()
	begun := time.Now()
	snap, err := s.save(ctx, c, own, o)
	s.metrics.did(phaseRead, begun, own.sorted.bytes)
	return snap, heldTooShort(err)
}

// Hash returns the hash of all versions up to a revision; 0: the current one. Errors: etcd's if the revision
// is compacted, or in the future.
func (s *Service) Hash(ctx context.Context, at ids.Revision) (h Hash, err error) {
	select {
	case s.hashing <- struct{}{}:
		defer func() { <-s.hashing }()
	case <-ctx.Done():
		return Hash{}, ctx.Err()
	}
	c, err := s.openCut(ctx, s.cfg.Cluster, "a hash")
	if err != nil {
		return Hash{}, err
	}
	defer c.close()
	switch {
	case at > c.at:
		return Hash{}, rpctypes.ErrGRPCFutureRev
	case at > 0 && at < c.floor:
		return Hash{}, rpctypes.ErrGRPCCompacted
	case at > 0:
		c.at = at
	}
	if err := s.hideDeleted(ctx, c); err != nil { // so that the hash is that of a restored snapshot or backup
		return Hash{}, err
	}
	sorted, err := s.sort(ctx, s.space)
	if err != nil {
		return Hash{}, err
	}
	defer func() { err = errors.Join(err, sorted.close()) }()
	h, err = hash(ctx, c, sorted)
	if gone, ok := errors.AsType[*kvevent.CompactedError](err); ok && at > 0 && at < gone.Floor {
		return Hash{}, rpctypes.ErrGRPCCompacted
	}
	return h, heldTooShort(err)
}

// heldTooShort explains that history is gone although it was held: a node ran short of room, or this one was stopped, or
// cut off from the placement group, for longer than a hold lasts.
func heldTooShort(err error) error {
	if gone, ok := errors.AsType[*kvevent.CompactedError](err); ok {
		return status.Errorf(codes.Unavailable,
			"pontoon: a compaction has removed history that was being read (%v): try again, and free some space if a node is "+
				"almost full", gone)
	}
	return err
}

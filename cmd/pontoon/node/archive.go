package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/backup/archive/job"
	backupstore "github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// archiver is a node's part in the cluster's backups. It writes pieces, the files of a backup, when the sequencer's
// node asks for them. On that node, its job.Keeper also schedules and coordinates the backups.
type archiver struct {
	n       *Node
	cluster archiveView
	keeper  *job.Keeper
	tasks   *tasks.Group // serves peers, and saves points in time

	mu        sync.Mutex
	locations map[string]*backupLocation // guarded by mu
}

// backupLocation is an open archive, with its connections and its share of the node. No location can take
// all of the node's capacity, so that a stalled one does not block the others.
type backupLocation struct {
	archive *archive.Archive
	writing chan struct{} // a semaphore for the pieces that hold memory
	pieces  int           // guarded by archiver.mu: pieces that are being written, or wait for it
	used    time.Time     // guarded by archiver.mu
}

const (
	// piecesMax is how many pieces a node accepts at once for a location. The coordinator (job.Keeper) asks for two,
	// which leaves room for those of a deposed one.
	piecesMax = 4
	// locationsMax is how many locations a node keeps open. It is more than a keeper uses at once.
	locationsMax = 32
	// pieceBytes is the memory that a piece takes: two parts of an upload.
	pieceBytes = 32 << 20
	// pieceTimeout ends a piece that the node was asked for, if the store hangs.
	pieceTimeout = time.Hour
)

// archiveView is what backups see of the cluster.
type archiveView struct {
	cutView
	disk *diskio.Disk
}

var _ archive.Cluster = archiveView{}

// Versions paces an incremental backup. The replica paces a full one, but cannot tell this read from a watcher's.
func (v archiveView) Versions(
	ctx context.Context, d *ids.Descriptor, span ids.Span, from, to ids.Revision, index uint64,
	fn func(*kvevent.Event) bool,
) error {
	job := v.disk.Begin(diskio.Backup)
	return v.Source.Versions(ctx, d, span, from, to, index, func(ev *kvevent.Event) bool {
		_ = job.Pace(ctx, len(ev.Key)+len(ev.Value)) // the read itself fails when ctx ends
		return fn(ev)
	})
}

func (v archiveView) MoveHold(
	ctx context.Context, id uint64, to ids.Revision, ttl time.Duration, note string,
) error {
	return v.placement.MoveHold(ctx, id, to, ttl, note)
}

func (f *frontend) openArchiver() *archiver {
	n := f.n
	a := &archiver{n: n, tasks: tasks.New(0), locations: map[string]*backupLocation{}}
	a.cluster = archiveView{f.cutView(), n.data.IO}
	leasesIn := func(ctx context.Context, span ids.Span) (out []archive.Lease, err error) {
		granted, err := f.leases.GrantsIn(ctx, span)
		for _, l := range granted {
			out = append(out, archive.Lease{ID: l.ID, TTL: l.TTL, Owner: l.Owner})
		}
		return out, err
	}
	a.keeper = job.New(job.Config{
		Node: n.cfg.Name, PutSetting: n.client.PutSetting,
		Settings: n.client.SettingsUnder(backupSettings), StaleSettings: n.client.FollowSettings(backupSettings),
		Leads:   func() bool { return n.Sequencer() == n.id.Node },
		Current: n.client.Current, NoSpace: func() bool { return n.agent.AnyFull() }, Open: a.archive,
		Rooms: func(ctx context.Context) job.Rooms { return f.services.Rooms(ctx) },
		Backup: archive.Options{
			Auth: n.users.Save, Settings: a.operatorSettings, Witness: backupWitness{n.client},
			Cluster: a.cluster, Nodes: a, ClusterID: n.id.ClusterID, Wall: n.wall,
			Leases:   func(ctx context.Context) ([]archive.Lease, error) { return leasesIn(ctx, ids.LeaseSpan) },
			LeasesIn: leasesIn, RevokedLeases: f.revokedLeases,
			MaySeal: func(ctx context.Context) (bool, error) {
				return n.client.HasFeature(ctx, catalog.FeatureSealedManifests)
			},
		},
		Metrics: job.NewMetrics(n.cfg.Registerer), Logger: n.log,
	})
	a.tasks.Run(func(ctx context.Context) {
		err := tasks.Protect(func() error { a.keeper.PersistMoments(auth.AsNode(ctx), n.data); return nil })
		if err != nil {
			n.log.Error("points in time for backups are no longer saved", zap.Error(err), tasks.Stack(err))
		}
	})
	write := func(ctx context.Context, t *pontoonpb.BackupWrite) (*pontoonpb.BackupPiece, error) {
		return a.write(auth.AsNode(ctx), t) // it rejects at once what exceeds the limits
	}
	servePeers(n, transport.MethodBackup, a.tasks, write)
	return a
}

// archive returns the archive at a location.
func (a *archiver) archive(location string) (*archive.Archive, error) {
	l, err := a.enter(location, 0)
	if err != nil {
		return nil, err
	}
	return l.archive, nil
}

// enter opens a location if necessary, and counts some pieces for it.
func (a *archiver) enter(location string, pieces int) (*backupLocation, error) {
	// Opening may read CA certificates, so it is not done under the lock.
	a.mu.Lock()
	l := a.locations[location]
	a.mu.Unlock()
	if l == nil {
		_, share := a.pieceMemory()
		l = &backupLocation{archive: a.n.cfg.Archive, writing: make(chan struct{}, share)}
		if l.archive == nil {
			var err error
			if l.archive, err = archive.Open(location); err != nil {
				return nil, err
			}
		}
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if known := a.locations[location]; known != nil {
		l = known
	} else if len(a.locations) >= locationsMax && !a.evictLocked() {
		return nil, &ids.UnavailableError{Reason: "writing backups to too many locations"}
	}
	if l.pieces+pieces > piecesMax {
		return nil, &ids.UnavailableError{Reason: "writing other pieces of backups"}
	}
	a.locations[location] = l
	l.pieces += pieces
	l.used = time.Now()
	return l, nil
}

// evictLocked forgets the least recently used idle location, and reports whether there was one.
func (a *archiver) evictLocked() (found bool) {
	oldest := ""
	for name, l := range a.locations {
		if l.pieces == 0 && (!found || l.used.Before(a.locations[oldest].used)) {
			oldest, found = name, true
		}
	}
	if found {
		delete(a.locations, oldest)
	}
	return found
}

// pieceMemory returns the memory for a piece, and how many pieces fit into a location's share: half of what
// backups may have.
func (a *archiver) pieceMemory() (bytes int64, pieces int) {
	half := a.n.memory.Most(budget.Backups) / 2
	return min(pieceBytes, half), int(min(max(half/pieceBytes, 1), piecesMax))
}

// write writes a piece on this node, or returns where to divide it. A panic fails the backup.
func (a *archiver) write(ctx context.Context, t *pontoonpb.BackupWrite) (p *pontoonpb.BackupPiece, err error) {
	l, err := a.enter(t.Location, 1)
	if err != nil {
		return nil, err
	}
	defer func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		l.pieces--
	}()
	ctx, cancel := context.WithTimeout(ctx, pieceTimeout)
	defer cancel()
	select {
	case l.writing <- struct{}{}:
		defer func() { <-l.writing }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	bytes, _ := a.pieceMemory()
	g, err := a.n.memory.Take(ctx, budget.Backups, budget.Flow{}, bytes)
	if err != nil {
		return nil, err
	}
	defer g.Done()
	err = tasks.Protect(func() (err error) { p, err = a.divideOrWrite(ctx, l.archive, t); return err })
	if panicked := (*tasks.PanicError)(nil); errors.As(err, &panicked) {
		a.n.log.Error("failed to write a backup piece", zap.Error(err), tasks.Stack(err))
		return nil, status.Errorf(codes.FailedPrecondition, "%s: %v", a.n.cfg.Name, err)
	}
	if refused := archive.Refusal(err); refused != nil {
		return nil, status.Error(codes.FailedPrecondition, refused.Reason)
	}
	if path := (*fs.PathError)(nil); errors.Is(err, backupstore.ErrStalled) || errors.As(err, &path) {
		err = fmt.Errorf("on %s: %w", a.n.cfg.Name, err) // the mount may be broken on this node only
	}
	return p, err
}

func (a *archiver) divideOrWrite(ctx context.Context, to *archive.Archive, t *pontoonpb.BackupWrite) (*pontoonpb.BackupPiece, error) {
	if t.DivideAbove > 0 {
		cuts, err := a.n.ranges.Cuts(ctx, ids.Span{Start: t.Start, End: t.End}, t.DivideAbove)
		if err != nil || len(cuts) > 0 {
			return &pontoonpb.BackupPiece{Cuts: cuts}, err
		}
	}
	return to.Write(ctx, a.cluster, a.n.log, t)
}

// Writers implements archive.Nodes.
func (a *archiver) Writers(d *ids.Descriptor) (out []ids.NodeID) {
	leader := a.n.placement.LeaderOf(d.ID)
	for _, r := range d.Replicas {
		live := r.Node == a.n.id.Node || a.n.net.Alive(r.Node)
		if live && !r.Learner && r.Node != leader {
			out = append(out, r.Node)
		}
	}
	if leader != 0 && (leader == a.n.id.Node || a.n.net.Alive(leader)) {
		out = append(out, leader)
	}
	return out
}

// Write implements archive.Nodes.
func (a *archiver) Write(
	ctx context.Context, node ids.NodeID, t *pontoonpb.BackupWrite,
) (p *pontoonpb.BackupPiece, err error) {
	if node == a.n.id.Node {
		p, err = a.write(ctx, t)
	} else {
		p, err = callPeer[pontoonpb.BackupPiece](ctx, a.n, node, transport.MethodBackup, t, pieceTimeout)
	}
	if status.Code(err) == codes.FailedPrecondition {
		return nil, &archive.RefusedError{Reason: status.Convert(err).Message()}
	}
	return p, err
}

// backupSettings is the prefix of the settings that hold the schedules and the state of backups.
const backupSettings = "backup/"

// backupWitness ties backups to this cluster's history.
type backupWitness struct{ *placement.Client }

var _ archive.Witness = backupWitness{}

// Settings implements archive.Witness. A stale token would make the cluster look like a fork of itself.
func (w backupWitness) Settings(ctx context.Context) (map[string][]byte, error) {
	return w.SettingsUnder(backupSettings)(ctx)
}

// Disks implements archive.Witness. The catalog keeps the records of removed nodes.
func (w backupWitness) Disks(ctx context.Context) (disks []uint64, err error) {
	nodes, err := w.CurrentNodes(ctx)
	for _, n := range nodes {
		disks = append(disks, n.DiskID)
	}
	return disks, err
}

// operatorSettings returns the settings that a backup saves.
func (a *archiver) operatorSettings(ctx context.Context) (map[string][]byte, error) {
	all, err := a.n.client.CurrentSettings(ctx)
	return setting.Saved(all), err
}

// checkOwner is records.Service.CheckOwner.
func (a *archiver) checkOwner(ctx context.Context, location string, settings map[string][]byte) error {
	if filepath.IsAbs(location) && a.n.cfg.Archive == nil { // an empty prefix of a bucket is unused, but a directory may be unmounted
		if ok, err := backupstore.Exists(ctx, location); !ok {
			return cmp.Or(err, fmt.Errorf("it does not exist on %s", a.n.cfg.Name))
		}
	}
	to, err := a.archive(location)
	if err != nil {
		return err
	}
	return to.CheckOwner(ctx, a.n.id.ClusterID, settings)
}

package node

import (
	"context"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/backup/archive/job"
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
)

// archiver is a node's part in the cluster's backups. Every node writes pieces, and the sequencer's node also
// schedules and coordinates the backups.
type archiver struct {
	writer *job.Writer
	keeper *job.Keeper
	tasks  *tasks.Group // serves peers, and saves points in time
}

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

func (f *frontend) openArchiver() *archiver {
	n := f.n
	a := &archiver{tasks: tasks.New(0)}
	view := archiveView{f.cutView(), n.data.IO}
	a.writer = job.NewWriter(job.WriterConfig{
		Self: n.id.Node, Name: n.cfg.Name, ClusterID: n.id.ClusterID, Cluster: view, Archive: n.cfg.Archive,
		Memory: n.memory, Logger: n.log, Cuts: n.ranges.Cuts, LeaderOf: n.placement.Control().LeaderOf, Alive: n.reaches,
		Call: func(ctx context.Context, to ids.NodeID, t *pontoonpb.BackupWrite) (*pontoonpb.BackupPiece, error) {
			return callPeer[pontoonpb.BackupPiece](ctx, n, to, transport.MethodBackup, t, job.PieceTimeout)
		},
	})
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
		Current: n.client.Current, NoSpace: func() bool { return n.agent.AnyFull() }, Open: a.writer.Open,
		Rooms: func(ctx context.Context) job.Rooms { return f.services.Rooms(ctx) },
		Backup: archive.Options{
			Auth: n.users.Save, Settings: n.operatorSettings, Witness: backupWitness{n.client},
			Cluster: view, Nodes: a.writer, ClusterID: n.id.ClusterID, Wall: n.wall,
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
		return a.writer.WriteHere(auth.AsNode(ctx), t) // it rejects at once what exceeds the limits
	}
	servePeers(n, transport.MethodBackup, a.tasks, write)
	return a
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
func (n *Node) operatorSettings(ctx context.Context) (map[string][]byte, error) {
	all, err := n.client.CurrentSettings(ctx)
	return setting.Saved(all), err
}

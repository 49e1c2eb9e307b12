package node

import (
	"context"
	"encoding/json"
	"errors"
	"strconv"
	"time"

	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/backup/undecided"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/router/rangefeed"
)

// backupDir is the folder in the data directory for snapshots while they are made. Nothing in it outlives the
// process.
const backupDir = "backup"

// openBackup makes the node's service for snapshots and hashes.
func (f *frontend) openBackup() (*backup.Service, error) {
	cfg := f.backupConfig()
	cfg.Registerer = f.n.cfg.Registerer
	return backup.New(cfg)
}

// BackupConfig returns the configuration of the node's service for snapshots and hashes of the whole cluster.
func (n *Node) BackupConfig() backup.Config { return n.frontend.backupConfig() }

func (f *frontend) backupConfig() backup.Config {
	n := f.n
	return backup.Config{
		FS: n.cfg.disk(), Dir: n.cfg.disk().PathJoin(n.cfg.DataDir, backupDir),
		Cluster: f.cutView(),
		Leases: func(ctx context.Context) (out []etcdfile.Lease, err error) {
			granted, err := f.leases.Grants(ctx)
			for _, l := range granted {
				out = append(out, etcdfile.Lease{ID: l.ID, TTL: l.TTL, Owner: l.Owner})
			}
			return out, err
		},
		RevokedLeases: f.revokedLeases,
		Members:       clusterView{n}.memberRecords, Auth: n.users.Save, Local: localSnapshot(n),
		Settings: func(ctx context.Context) (map[string][]byte, error) {
			all, err := n.client.CurrentSettings(ctx)
			return setting.Portable(all), err
		},
		TenantDeleted: func(ctx context.Context) (ids.Revision, error) {
			settings, err := n.client.SettingsUnder(tenancy.DeletionSetting)(ctx)
			return tenancy.ParseDeletion(settings[tenancy.DeletionSetting]), err
		},
		Space:  func() (free, data int64) { return n.agent.SpareBytes() }, // the agent is made later
		Rooms:  func(ctx context.Context) backup.Rooms { return f.services.Rooms(ctx) },
		Memory: n.memory, IO: n.data.IO, Logger: n.log,
	}
}

// cutView gives package backup the view of the cluster that it needs for a consistent snapshot.
type cutView struct {
	*rangefeed.Source
	holds
	ranges *router.Client
}

// holds is the part of *placement.Client that protects a revision from compaction.
type holds interface {
	PutHold(ctx context.Context, id uint64, ttl time.Duration, note string) (ids.Revision, error)
	MoveHold(ctx context.Context, id uint64, to ids.Revision, ttl time.Duration, note string) error
	EndHold(ctx context.Context, id uint64) error
}

var _ backup.Cluster = cutView{}

func (f *frontend) cutView() cutView {
	return cutView{Source: f.source, holds: f.n.client, ranges: f.client}
}

// lockPatience is how long Resolved waits for transactions before it reports their locks.
const lockPatience = time.Second

func (v cutView) Resolved(ctx context.Context, d *ids.Descriptor, at ids.Revision) (uint64, error) {
	for ctx.Err() == nil {
		once, cancel := context.WithTimeout(ctx, lockPatience)
		index, err := v.Source.Resolved(once, d, at)
		if cancel(); !errors.Is(err, context.DeadlineExceeded) {
			return index, err
		}
		claims := make(chan *router.Claimed, 1)
		v.ranges.Claims([]*ids.Descriptor{d}, func(c *router.Claimed) { claims <- c })
		select {
		case c := <-claims:
			if c.Err != nil || c.Claim.Safe() >= at {
				return c.Claim.Index, c.Err
			}
			if c.Claim.Revision >= at {
				return 0, &undecided.Error{Span: lockedSpan(c, at), Index: c.Claim.Index}
			}
		case <-ctx.Done():
		}
	}
	return 0, ctx.Err()
}

// lockedSpan returns the smallest span with all keys that a claim leaves undecided at a revision. The gaps between
// locks are included, because a later claim may list the same locks merged.
func lockedSpan(c *router.Claimed, at ids.Revision) (span ids.Span) {
	for _, l := range c.Claim.Locked {
		if l.CommitAfter < at {
			span = ids.Hull(span, l.Span)
		}
	}
	return span
}

// memberRecords returns the members as etcd stores them.
func (c clusterView) memberRecords(ctx context.Context) (out []etcdfile.Record, err error) {
	members, err := c.Members(ctx, false)
	for _, m := range members {
		value, err := json.Marshal(struct {
			ID         uint64   `json:"id"`
			PeerURLs   []string `json:"peerURLs"`
			Name       string   `json:"name,omitempty"`
			ClientURLs []string `json:"clientURLs,omitempty"`
		}{uint64(m.ID), m.PeerURLs, m.Name, m.ClientURLs})
		if err != nil {
			return nil, err
		}
		out = append(out, etcdfile.Record{Key: strconv.AppendUint(nil, uint64(m.ID), 16), Value: value})
	}
	return out, err
}

func (f *frontend) revokedLeases(ctx context.Context) ([]backup.RevokedLease, error) {
	ended, err := f.leases.RecentlyEnded(ctx)
	return backup.RevokedLeases(ended), err
}

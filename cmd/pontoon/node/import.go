package node

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"path/filepath"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/backup/restore"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/sequencer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/storage"
)

// A new cluster can begin with a history, such as that of an etcd. Each node brings it into its own data
// directory before its first start. No node needs another one for that: the ranges, and which nodes have
// them, follow from the flags and the history.
//
//	Import ──► first states and data of this node's ranges, importedHistory ──► first start
//
// The first start is that of any new cluster. But the cluster id also covers the history, so nodes with
// different histories, or without one, refuse each other.

// importedHistory says with which history a cluster begins. It is a value of the node's own metadata.
type importedHistory struct {
	ID       []byte       `json:"id"` // of the history; see restore.Header
	Revision ids.Revision `json:"revision"`
	Floor    ids.Revision `json:"floor"`
	// Term is the least term of the placement group. It differs between nodes, so the cluster id does not cover it.
	Term      uint64   `json:"term,omitempty"`
	Cuts      [][]byte `json:"cuts"` // user keys at which ranges begin, but for the first
	ClusterID uint64   `json:"cluster_id"`
	Layout    uint64   `json:"layout,omitempty"` // see Bootstrap
	// Shares has the share of each range, which determines its nodes. nil: each range is a share of its own.
	Shares []int `json:"shares,omitempty"`
	// Auth are the users and roles. The first start passes them to the placement group, and forgets them.
	Auth etcdfile.Auth `json:"auth,omitzero"`
	// Settings are cluster settings, such as quotas. The first start passes them to the placement group.
	Settings map[string][]byte `json:"settings,omitempty"`
	// Inherited is nil if the flags of the first start describe the cluster.
	Inherited *inheritance `json:"inherited,omitempty"`
}

func (h *importedHistory) inherited() *inheritance {
	if h == nil {
		return nil
	}
	return h.Inherited
}

// firstTerm returns the term in which this node's placement replica starts. h may be nil.
func (h *importedHistory) firstTerm() uint64 {
	if h == nil {
		return rangegroup.InitialTerm
	}
	return max(h.Term, rangegroup.InitialTerm)
}

// termAfter returns a term above those that clients have seen from an earlier cluster with the same id. Patroni,
// for one, rejects every response with a lower term. The index in a status, which is the revision plus the term,
// must not fall either. i may be nil.
func termAfter(i *inheritance) uint64 {
	if i != nil && i.Chosen != nil && !i.Lossy {
		// The state has every committed entry. All members compute the same term, which saves an election.
		return i.Chosen.Term + i.Chosen.Index - min(i.Chosen.Index, uint64(i.Chosen.Revision))
	}
	// A snapshot does not say how far its cluster went afterwards, nor how often it was restored before. But no
	// cluster's term grows as fast as the time in microseconds, which still is exact as a number in JavaScript.
	return uint64(max(time.Now().UnixMicro(), 0))
}

// share returns the share of the i-th range of user keys. h may be nil.
func (h *importedHistory) share(i int) int {
	if h == nil || h.Shares == nil {
		return i
	}
	return h.Shares[i]
}

// sharesLayout marks the layout of an import with shares. Earlier releases would assume other nodes for its
// ranges; because they compute another layout, they refuse to bootstrap from it instead.
const sharesLayout = 1 << 32

// importedName is the key of the node's own metadata.
const importedName = "imported"

// loadImported returns the history that was imported into an engine, or nil.
func loadImported(e *storage.Engine) (*importedHistory, error) {
	v, ok, err := e.GetNodeValue(importedName)
	if err != nil || !ok {
		return nil, err
	}
	h := &importedHistory{}
	if err := json.Unmarshal(v, h); err != nil {
		return nil, fmt.Errorf("failed to read the import record: %w", err)
	}
	return h, nil
}

// forgetImportedUsers removes the users and roles from the record of an import. Otherwise passwords would
// stay there that the cluster has long replaced.
func forgetImportedUsers(e *storage.Engine) error {
	h, err := loadImported(e)
	if err != nil || h == nil || h.Auth.IsZero() {
		return err
	}
	h.Auth = etcdfile.Auth{}
	v, err := json.Marshal(h)
	if err != nil {
		return err
	}
	return e.SetNodeValue(importedName, v)
}

// hash adds the history to the hash from which the cluster id is taken.
func (h *importedHistory) hash(w io.Writer) {
	b := append(append([]byte("import"), h.ID...), make([]byte, 16)...)
	binary.BigEndian.PutUint64(b[len(b)-16:], uint64(h.Revision))
	binary.BigEndian.PutUint64(b[len(b)-8:], uint64(h.Floor))
	for _, c := range h.Cuts {
		b = binary.BigEndian.AppendUint64(b, uint64(len(c)))
		b = append(b, c...)
	}
	for _, s := range h.Shares {
		b = binary.BigEndian.AppendUint64(b, uint64(s))
	}
	_, _ = w.Write(b) // a hash never fails
}

// mismatch returns the error for a first start with other flags than the import had.
func (h *importedHistory) mismatch(c *Config) error {
	return invalid("initial-cluster", "%s has an import for another cluster", c.DataDir).
		Fix("start with the same --name, --initial-cluster, --initial-cluster-token, --initial-splits " +
			"and --replicas as `pontoon import`, or remove the directory and import again")
}

// initPlacement brings the first state of the placement group to the revision and the floor of the history.
// It uses the commands by which a running cluster gets there. They name the first node on every node alike.
func (h *importedHistory) initPlacement(e *storage.Engine, pb placement.Bootstrap) error {
	k := catalog.New(pb)
	var commands []*pontoonpb.PlacementCommand
	for _, c := range []sequencer.Command{
		{Lease: &sequencer.Lease{Epoch: 1}}, // without a holder: see catalog.IsNew
		{Ceiling: &sequencer.Ceiling{Epoch: 1, Ceiling: h.Revision}},
		{Release: &sequencer.Release{Epoch: 1, Counter: h.Revision}},
	} {
		commands = append(commands, catalog.EncodeSequencer(c))
	}
	if h.Floor > 0 {
		floor := &pontoonpb.CompactCommand{Revision: int64(h.Floor)}
		commands = append(commands, &pontoonpb.PlacementCommand{
			Kind: &pontoonpb.PlacementCommand_Compact{Compact: floor},
		})
	}
	for _, name := range slices.Sorted(maps.Keys(h.Settings)) {
		commands = append(commands, &pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_PutSetting{
			PutSetting: &pontoonpb.SettingRecord{Name: name, Value: h.Settings[name]},
		}})
	}
	for _, c := range commands {
		if r, _ := k.Apply(c); r.Err != nil {
			return r.Err
		}
	}
	w := storage.NewWriteSet()
	defer w.Release()
	for _, r := range k.Records() {
		w.PutSystem(r.Key, r.Value)
	}
	b := e.NewBatch()
	defer b.Close()
	if err := b.ApplyWrites(w.Bytes()); err != nil {
		return err
	}
	return b.Commit(true)
}

// HasData reports whether the data directory has data of a node, or an import that is complete.
func (c *Config) HasData() bool {
	inside, err := c.disk().List(c.EngineDir())
	return err == nil && len(inside) > 0 && !slices.Contains(inside, storage.CreatingName)
}

// Import fills the data directory with a history, for the first start of this node in a new cluster. Every
// node of that cluster needs an import of the same history with the same flags. progress may be nil.
func Import(
	ctx context.Context, c *Config, from restore.Source, progress func(restore.Progress),
) (*restore.Result, error) {
	if err := c.CheckImport(); err != nil {
		return nil, err
	}
	return importAs(ctx, c, from, nil, progress)
}

// Restore is Import, except that the data directory also keeps the membership. As after `etcdutl snapshot
// restore`, the node then ignores its --initial-… flags.
func Restore(
	ctx context.Context, c *Config, from restore.Source, progress func(restore.Progress),
) (*restore.Result, error) {
	if err := c.CheckImport(); err != nil {
		return nil, err
	}
	b, err := NewBootstrap(c)
	if err != nil {
		return nil, err
	}
	var members []*pontoonpb.EtcdMember
	for _, m := range b.Nodes {
		members = append(members, &pontoonpb.EtcdMember{Id: uint64(m.ID), Name: m.Name, PeerUrls: m.PeerURLs})
	}
	return importAs(ctx, c, from, inherit(c, b.ClusterID, uint64(b.Self), members), progress)
}

// importAs imports a history for an inherited cluster, or else for the one that the flags describe.
func importAs(
	ctx context.Context, c *Config, from restore.Source, inherited *inheritance, progress func(restore.Progress),
) (*restore.Result, error) {
	var before *importedHistory
	if inherited != nil {
		before = &importedHistory{Inherited: inherited}
	}
	b, err := newBootstrap(c, before)
	if err != nil {
		return nil, err
	}
	has := func(replicas []ids.ReplicaDesc) bool {
		return slices.ContainsFunc(replicas, func(r ids.ReplicaDesc) bool { return r.Node == b.Self })
	}
	h := from.Header()
	if _, err := importedUsers(h.Auth); err != nil {
		return nil, invalid("import", "failed to import users and roles: %v", err).
			Fix("skip them with --without-auth")
	}
	shares := 0
	// A migration may stream its source from a peer, which is possible only once.
	if len(b.Nodes) > b.voters && (inherited == nil || inherited.Chosen == nil) {
		shares = len(b.Nodes)
	}
	result, err := restore.Run(ctx, restore.Options{
		Source: from, Scratch: filepath.Join(c.DataDir, importDir), Splits: c.InitialSplits,
		Progress: progress, Shares: shares,
		Engine: storage.Config{
			Dir: c.EngineDir(), FS: c.FS, CacheBytes: importCacheBytes, DiskFree: c.DiskFree,
			MemTableBytes: importMemTableBytes, Logger: c.Logger, Name: "data",
		},
		Has:       func(i int) bool { return has(b.replicas(i, b.voters)) },
		HasSystem: has(b.replicas(0, b.voters)),
		Finish: func(r *restore.Result) ([]storage.RangeState, map[string][]byte, error) {
			begin := &importedHistory{
				ID: h.ID[:], Revision: h.Revision, Floor: h.Floor, Cuts: r.Cuts, Auth: h.Auth, Layout: b.layout,
				Settings: h.Settings, Inherited: inherited, Shares: r.Shares, Term: termAfter(inherited),
			}
			if r.Shares != nil {
				begin.Layout |= sharesLayout
			}
			b, err := newBootstrap(c, begin)
			if err != nil {
				return nil, nil, err
			}
			begin.ClusterID = b.ClusterID
			value, err := json.Marshal(begin)
			_, ranges := b.Local()
			return ranges, map[string][]byte{importedName: value}, err
		},
	})
	return result, c.openError(err)
}

// importCacheBytes is enough for an engine that is written once, from front to back.
const importCacheBytes = 32 << 20

// importMemTableBytes is small because the data bypass the memtable, and the engine reserves as much disk space
// for its log.
const importMemTableBytes = 1 << 20

// CheckImport reports whether the flags and the data directory allow an import. Import does that, too.
func (c *Config) CheckImport() error {
	for _, check := range []func() *ConfigError{c.checkIdentity, c.checkCluster, c.checkSplits} {
		if err := check(); err != nil {
			return err
		}
	}
	if c.Joins() {
		return invalid("import", "applies only to a new cluster, but this node is joining one that has data").
			Fix("remove the flag: the node gets its data from its peers")
	}
	if c.HasData() {
		return invalid("data-dir", "%s already has data", c.DataDir).
			Fix("use a directory that is empty or does not exist")
	}
	if c.hasEtcd() {
		return invalid("data-dir", "%s has the data of an etcd member", c.DataDir).
			Fix("to migrate it in place, start the server on it without --import; to import other data, use an empty directory")
	}
	names, err := c.disk().List(c.DataDir)
	if err == nil && slices.Contains(names, importDir) {
		return nil // an earlier import did not finish
	}
	return c.checkDataDir()
}

package etcddir

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/internal/etcdwal"
	"github.com/pontoon-kv/pontoon/internal/protoscan"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

// Member is a member as etcd stores it. It has no name until it has started.
type Member struct {
	ID       uint64   `json:"id"`
	Name     string   `json:"name,omitempty"`
	PeerURLs []string `json:"peerURLs"`
	Learner  bool     `json:"isLearner,omitempty"`
}

type membership struct {
	members map[uint64]Member
	removed map[uint64]bool
}

// readMembers returns the membership at the end of the log. requests are those of the log's entries.
func (d *Dir) readMembers(db *etcdfile.File, requests []*pb.InternalRaftRequest) (out []Member, err error) {
	ms := membership{members: map[uint64]Member{}, removed: map[uint64]bool{}}
	err = db.Records("members", func(key, value []byte) error {
		var m Member
		if err := json.Unmarshal(value, &m); err != nil {
			return fmt.Errorf("invalid member %s: %w", key, err)
		}
		ms.members[m.ID] = m
		return nil
	})
	if err == nil {
		err = db.Records("members_removed", func(key, _ []byte) error {
			id, err := strconv.ParseUint(string(key), 16, 64)
			ms.removed[id] = true
			return err
		})
	}
	if err == nil && slices.Contains([]string{"", "3.3", "3.4", "3.5"}, d.Content.Release) {
		err = d.dropStale(&ms)
	}
	if err != nil {
		return nil, err
	}
	for i, e := range d.log.Entries {
		if cc := new(raftpb.ConfChange); e.GetType() == raftpb.EntryConfChange && proto.Unmarshal(e.GetData(), cc) == nil {
			ms.apply(cc, max(d.MaxLearners, 1))
		}
		set := requests[i].GetClusterMemberAttrSet()
		if m, ok := ms.members[set.GetMember_ID()]; ok {
			m.Name = set.GetMemberAttributes().GetName()
			ms.members[m.ID] = m
		}
	}
	for _, id := range slices.Sorted(maps.Keys(ms.members)) {
		m := ms.members[id]
		slices.Sort(m.PeerURLs)
		out = append(out, m)
	}
	return out, nil
}

// apply applies a membership change, unless etcd would reject it.
func (ms *membership) apply(cc *raftpb.ConfChange, maxLearners int) {
	id := cc.GetNodeId()
	old, exists := ms.members[id]
	var change struct {
		Member
		Promote bool `json:"isPromote"`
	}
	valid := json.Unmarshal(cc.GetContext(), &change) == nil
	for _, m := range ms.members {
		shared := slices.ContainsFunc(m.PeerURLs, func(u string) bool { return slices.Contains(change.PeerURLs, u) })
		valid = valid && (m.ID == id || !shared)
		if m.Learner {
			maxLearners--
		}
	}
	switch kind := cc.GetType(); {
	case ms.removed[id]:
	case kind == raftpb.ConfChangeRemoveNode:
		delete(ms.members, id)
		ms.removed[id] = exists
	case !valid:
	case kind == raftpb.ConfChangeUpdateNode && exists:
		old.PeerURLs = change.PeerURLs
		ms.members[id] = old
	case change.Promote && exists:
		old.Learner = false
		ms.members[id] = old
	case kind != raftpb.ConfChangeUpdateNode && !change.Promote && !exists && (!change.Learner || maxLearners > 0):
		ms.members[id] = change.Member
	}
}

// dropStale removes the members that Raft has never heard of. A restore by etcd 3.4 leaves the old cluster's
// members in the database, and releases before 3.6 do not notice, because they go by the log.
func (d *Dir) dropStale(ms *membership) error {
	snap, err := d.lastSnapshot()
	if err != nil {
		return err
	}
	known := map[uint64]bool{}
	conf := snap.GetConfState()
	for _, id := range slices.Concat(conf.GetVoters(), conf.GetLearners()) {
		known[id] = true
	}
	err = etcdwal.ConfChanges(d.wal(), snap.GetIndex()+1, func(cc *raftpb.ConfChange) { known[cc.GetNodeId()] = true })
	maps.DeleteFunc(ms.members, func(id uint64, _ Member) bool { return !known[id] })
	return err
}

// lastSnapshot returns the metadata of the newest committed Raft snapshot, or nil.
func (d *Dir) lastSnapshot() (*raftpb.SnapshotMetadata, error) {
	dir := filepath.Dir(d.DB())
	files, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	for _, f := range slices.Backward(files) {
		if !strings.HasSuffix(f.Name(), ".snap") {
			continue
		}
		file, err := os.ReadFile(filepath.Join(dir, f.Name()))
		if err != nil {
			return nil, err
		}
		var data []byte
		protoscan.Fields(file, func(field protowire.Number, _ uint64, b []byte) {
			if field == 2 {
				data = b
			}
		})
		snap := &raftpb.Snapshot{}
		if proto.Unmarshal(data, snap) != nil {
			continue // as etcd does
		}
		if index := snap.GetMetadata().GetIndex(); index > 0 && index <= d.Commit {
			return snap.GetMetadata(), nil
		}
	}
	return nil, nil
}

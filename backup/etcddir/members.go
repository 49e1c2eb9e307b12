package etcddir

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/backup/etcdwal"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// Member is a member as etcd stores it. It has no name until it has started.
type Member struct {
	ID       uint64   `json:"id"`
	Name     string   `json:"name,omitempty"`
	PeerURLs []string `json:"peerURLs"`
	Learner  bool     `json:"isLearner,omitempty"`
}

var errMembership = errors.New("the membership is unknown")

type membership struct {
	members map[uint64]Member
	removed map[uint64]bool
}

func newMembership() *membership {
	return &membership{members: map[uint64]Member{}, removed: map[uint64]bool{}}
}

// readMembers sets d.Members and d.V2, as of the end of the log.
//
// Raft's configuration determines the members and voters: that of the last snapshot, plus the log after it. The
// database's "members" bucket is unreliable in every release. 3.5.1 to 3.5.19 never update a record in it, a restore by
// 3.4 leaves the old cluster's members there, and both faults survive an upgrade.
//
// Names and URLs come from where etcd reads them: the snapshot's v2 store before 3.6, and the bucket from then on.
func (d *Dir) readMembers(db *etcdfile.File) error {
	bucket, err := readBucket(db)
	if err != nil {
		return err
	}
	useBucket := !before(d.Content.Release, "3.6")
	snap, entries, err := d.sinceSnapshot(useBucket)
	if err != nil {
		return err
	}
	d.V2 = describeV2(snap.Store, entries)
	ms, err := fromSnapshot(snap, bucket)
	if err != nil {
		return err
	}
	applied, _ := slices.BinarySearchFunc(entries, d.Content.Applied+1, func(e *raftpb.Entry, index uint64) int {
		return cmp.Compare(e.GetIndex(), index)
	})
	ms.replay(entries[:applied], bucket, d.MaxLearners)
	if useBucket && len(ms.members) == 0 {
		ms = bucket // the log has no configuration at all
	}
	for id, m := range ms.members {
		if stored, ok := bucket.members[id]; ok && useBucket {
			m.Name, m.PeerURLs = cmp.Or(stored.Name, m.Name), stored.PeerURLs
			ms.members[id] = m
		}
	}
	ms.replay(entries[applied:], newMembership(), d.MaxLearners)
	list := ms.list()
	if i := slices.IndexFunc(list, func(m Member) bool { return len(m.PeerURLs) == 0 }); i >= 0 {
		return fmt.Errorf("%w: member %x has no peer URL", errMembership, list[i].ID)
	}
	d.Members = list
	return nil
}

// guessMembers returns the members that the readable part of a directory names. db may be nil.
func (d *Dir) guessMembers(db *etcdfile.File) []Member {
	if d.Members != nil {
		return d.Members
	}
	bucket := newMembership()
	if db != nil {
		bucket, _ = readBucket(db) // as far as it is readable
	}
	if snap, entries, err := d.sinceSnapshot(true); err == nil {
		if ms, err := fromSnapshot(snap, bucket); err == nil {
			ms.replay(entries, bucket, d.MaxLearners)
			maps.Copy(bucket.members, ms.members)
		}
	}
	return bucket.list()
}

// sinceSnapshot returns the newest valid snapshot, and the later entries that may change members or the v2 store.
// confSuffices says that a snapshot without its file will do, if the log has its configuration.
func (d *Dir) sinceSnapshot(confSuffices bool) (*etcdwal.Snapshot, []*raftpb.Entry, error) {
	snap, after := &etcdwal.Snapshot{}, uint64(0)
	for _, m := range slices.Backward(d.log.Snapshots) {
		// A restore writes a snapshot in term 1 without the members' names. The entries before it have them.
		if m.GetTerm() <= 1 && d.log.First == 1 {
			break
		}
		found, err := etcdwal.ReadSnapshot(d.snapDir(), m)
		if errors.Is(err, etcdwal.ErrNoSnapshot) {
			if !confSuffices || len(m.GetConfState().GetVoters()) == 0 && d.log.First == 1 {
				continue
			}
			found, err = &etcdwal.Snapshot{Conf: m.GetConfState()}, nil
		}
		if err != nil {
			return nil, nil, err
		}
		snap, after = found, m.GetIndex()
		break
	}
	log, err := etcdwal.Select(d.wal(), after, func(e *raftpb.Entry) bool {
		if v2, ok := etcdwal.AsV2(e); ok {
			return v2.Method != "QGET" && v2.Method != "SYNC"
		}
		r, _ := etcdwal.Request(e)
		return e.GetType() == raftpb.EntryConfChange || r.GetClusterMemberAttrSet() != nil
	})
	if errors.Is(err, etcdwal.ErrGap) {
		err = fmt.Errorf("%w: the last .snap file in %s is missing or corrupt", errMembership, d.snapDir())
	}
	if err != nil {
		return nil, nil, err
	}
	return snap, log.Entries, nil
}

// readBucket returns the membership in the database. After an error, it returns what it has read.
func readBucket(db *etcdfile.File) (*membership, error) {
	ms := newMembership()
	return ms, errors.Join(
		db.Records("members", func(key, value []byte) error {
			var m Member
			if err := json.Unmarshal(value, &m); err != nil {
				return fmt.Errorf("%w: invalid member %.20q: %w", errMembership, key, err)
			}
			ms.members[m.ID] = m
			return nil
		}),
		db.Records("members_removed", func(key, _ []byte) error {
			ms.noteRemoved(string(key))
			return nil
		}),
	)
}

func (ms *membership) noteRemoved(hex string) {
	if id, err := strconv.ParseUint(hex, 16, 64); err == nil {
		ms.removed[id] = true
	}
}

// fromSnapshot returns the members in a snapshot's configuration. The bucket supplies what its v2 store lacks.
func fromSnapshot(snap *etcdwal.Snapshot, bucket *membership) (*membership, error) {
	ms := newMembership()
	for hex := range snap.Store.Child("0", "removed_members").Children {
		ms.noteRemoved(hex)
	}
	for _, id := range slices.Concat(snap.Conf.GetVoters(), snap.Conf.GetLearners()) {
		m := bucket.members[id]
		m.PeerURLs = slices.Clone(m.PeerURLs) // Unmarshal reuses the array
		for _, name := range []string{"raftAttributes", "attributes"} {
			value := snap.Store.Child("0", "members", strconv.FormatUint(id, 16), name).Value
			if err := json.Unmarshal([]byte(cmp.Or(value, "{}")), &m); err != nil {
				return nil, fmt.Errorf("%w: invalid member %x in the v2 store: %w", errMembership, id, err)
			}
		}
		m.ID, m.Learner = id, slices.Contains(snap.Conf.GetLearners(), id)
		ms.members[id] = m
		delete(ms.removed, id) // while 3.6 replays its log, the v2 store of its snapshots is ahead of the configuration
	}
	return ms, nil
}

// replay applies entries. accepted has members that etcd is known to have added, whatever its limits were then.
func (ms *membership) replay(entries []*raftpb.Entry, accepted *membership, maxLearners int) {
	for _, e := range entries {
		if cc := new(raftpb.ConfChange); e.GetType() == raftpb.EntryConfChange && proto.Unmarshal(e.GetData(), cc) == nil {
			_, known := accepted.members[cc.GetNodeId()]
			ms.apply(cc, known || accepted.removed[cc.GetNodeId()], max(maxLearners, 1))
		}
		r, _ := etcdwal.Request(e)
		set := r.GetClusterMemberAttrSet()
		if m, ok := ms.members[set.GetMember_ID()]; ok && set != nil {
			m.Name = set.GetMemberAttributes().GetName()
			ms.members[m.ID] = m
		}
	}
}

// apply applies a membership change, unless etcd would reject it. added says that etcd has accepted the member.
func (ms *membership) apply(cc *raftpb.ConfChange, added bool, maxLearners int) {
	id := cc.GetNodeId()
	old, exists := ms.members[id]
	var change struct {
		Member
		Promote bool `json:"isPromote"`
	}
	valid, taken := json.Unmarshal(cc.GetContext(), &change) == nil && change.ID == id, false
	for _, m := range ms.members {
		taken = taken || m.ID != id && slices.ContainsFunc(m.PeerURLs, func(u string) bool { return slices.Contains(change.PeerURLs, u) })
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
	case kind == raftpb.ConfChangeUpdateNode:
		if exists && !taken {
			old.PeerURLs = change.PeerURLs
			ms.members[id] = old
		}
	case change.Promote:
		if exists {
			old.Learner = false
			ms.members[id] = old
		}
	case !exists && (added || !taken && (!change.Learner || maxLearners > 0)):
		ms.members[id] = change.Member
	}
}

// list returns the members by ID.
func (ms *membership) list() (out []Member) {
	for _, id := range slices.Sorted(maps.Keys(ms.members)) {
		m := ms.members[id]
		m.PeerURLs = slices.Sorted(slices.Values(m.PeerURLs))
		out = append(out, m)
	}
	return out
}

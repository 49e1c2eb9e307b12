package fsm

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"

	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
)

// CreateGroup bootstraps this node's replica of a new group. Call it on every initial member, with the same members.
// The first member campaigns first. If the node has, had or is receiving a replica of the group, CreateGroup does
// nothing, so it is safe to call at every start. It does not wait for other nodes, and concurrent calls share their fsyncs.
//
// With [Config.ConfirmGroups], requests fail with ErrUnconfirmed until all members have made the same call. Without it,
// a quorum is enough, initial states are not compared, and calls with different members create separate groups.
func (n *Node) CreateGroup(id GroupID, members []NodeID) error {
	if err := n.checkNewGroup(id, members); err != nil {
		return err
	}
	if n.replica(id).exists() { // its erasure may be waiting for the state machine
		return context.Cause(n.ctx)
	}
	return n.exclusively(n.ctx, id, func() error {
		if erased, err := n.engine.Tombstone(ids.RangeID(id)); err != nil || erased != 0 {
			return err
		}
		if err := n.create(id, members, n.cfg.ConfirmGroups, (*store).create); err != ErrReplicaExists {
			return err
		}
		return nil
	})
}

func (n *Node) checkNewGroup(id GroupID, members []NodeID) error {
	switch distinct := slices.Compact(slices.Sorted(slices.Values(members))); {
	case id == 0 || id == math.MaxUint64:
		return fmt.Errorf("fsm: invalid group ID %d: expected 1 to 2^64-2", id)
	case !slices.Contains(members, n.cfg.ID) || distinct[0] == 0 || len(distinct) != len(members):
		return fmt.Errorf("fsm: invalid members %v: expected distinct, nonzero IDs that include %d", members, n.cfg.ID)
	}
	return nil
}

// A seed describes the initial state of a group.
type seed struct {
	Hash  string
	Index uint64 // of the log entry that it stands for; greater than 1 in a backup
}

// create makes a replica whose initial state fill writes. It runs exclusively.
func (n *Node) create(id GroupID, members []NodeID, confirm bool, fill func(*store) (seed, error)) error {
	erased, err := n.engine.Tombstone(ids.RangeID(id))
	if err != nil {
		return err
	}
	r := n.newReplica(id)
	if _, exists := n.replicas.LoadOrStore(id, r); exists {
		r.cancel(nil)
		return ErrReplicaExists
	}
	f := &bootstrapRecord{Members: slices.Sorted(slices.Values(members)), Nonce: rand.Uint64(), Erased: erased, Campaign: members[0] == n.cfg.ID}
	if f.Seed, err = fill(&r.store); err != nil {
		defer n.replicas.Delete(id)
		return errors.Join(err, r.close(), n.engine.EraseRange(ids.RangeID(id), erased, spanOf(headKey(id))))
	}
	if !confirm {
		return r.bootstrap(f)
	}
	if err := n.bootstrapRecords.set(id, f); err != nil {
		return err
	}
	r.awaitFounders(f)
	return nil
}

// bootstrap stores the Raft state of a new replica, with the founders' agreement if there is one, and starts it.
func (r *replica) bootstrap(f *bootstrapRecord) (err error) {
	n, id, index := r.node, r.store.id, f.Seed.Index
	d := &ids.Descriptor{ID: ids.RangeID(id), Span: spanOf(headKey(id)), Generation: 1}
	s := storage.RangeState{ // the log starts out truncated, so that later replicas need a snapshot
		Descriptor: d, ConfState: raftpb.EnsureConfState(nil), HardState: &raftpb.HardState{Term: new(uint64(1)), Commit: &index},
		Applied: storage.Applied{Index: index, Term: 1}, Truncated: storage.EntryID{Index: index, Term: 1}, Last: index,
	}
	for i, node := range f.Members {
		replica := f.Erased + ids.ReplicaID(i+1)
		d.Replicas = append(d.Replicas, ids.ReplicaDesc{Node: ids.NodeID(node), Replica: replica})
		s.ConfState.Voters = append(s.ConfState.Voters, uint64(replica))
		if node == n.cfg.ID {
			s.Replica = replica
		}
	}
	b := n.engine.NewBatch()
	defer b.Close()
	if f.agreed() {
		setOrigin(d, f.origin())
		b.CreateRange(s)
		err = n.bootstrapRecords.commit(b, id, f)
	} else {
		setOrigin(d, stampOf(d).Origin)
		b.CreateRange(s)
		err = b.Commit(true)
	}
	if err != nil {
		return err
	}
	return r.start(multiraft.GroupConfig{State: s, Born: true, Campaign: f.Campaign})
}

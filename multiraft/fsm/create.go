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
// Requests fail with ErrUnconfirmed until all initial members have made the same call, and Snapshot has written the
// same bytes for their initial states.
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
		if err := n.create(id, members, (*store).create); err != ErrReplicaExists {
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

// create makes a replica whose initial state fill writes, and which waits for the other founders. It runs exclusively.
func (n *Node) create(id GroupID, members []NodeID, fill func(*store) (seed, error)) error {
	r, f, err := n.prepare(id, members, fill)
	if err != nil {
		return err
	}
	if err := n.bootstrapRecords.set(id, f); err != nil {
		return err
	}
	r.awaitFounders(f)
	return nil
}

// prepare registers a replica without Raft state, and returns it with this node's proposal for the group.
func (n *Node) prepare(id GroupID, members []NodeID, fill func(*store) (seed, error)) (*replica, *bootstrapRecord, error) {
	erased, err := n.engine.Tombstone(ids.RangeID(id))
	if err != nil {
		return nil, nil, err
	}
	r := n.newReplica(id)
	if _, exists := n.replicas.LoadOrStore(id, r); exists {
		r.cancel(nil)
		return nil, nil, ErrReplicaExists
	}
	f := &bootstrapRecord{Members: slices.Sorted(slices.Values(members)), Nonce: rand.Uint64(), Erased: erased, Campaign: members[0] == n.cfg.ID}
	if f.Seed, err = fill(&r.store); err != nil {
		defer n.replicas.Delete(id)
		return nil, nil, errors.Join(err, r.close(), n.engine.EraseRange(ids.RangeID(id), erased, spanOf(headKey(id))))
	}
	return r, f, nil
}

// bootstrap stores the Raft state of a new replica together with the founders' agreement, and starts it.
func (r *replica) bootstrap(agreement *bootstrapRecord) error {
	s := r.initialState(agreement)
	setOrigin(s.Descriptor, agreement.origin())
	b := r.node.engine.NewBatch()
	defer b.Close()
	b.CreateRange(s)
	if err := r.node.bootstrapRecords.commit(b, r.store.id, agreement); err != nil {
		return err
	}
	return r.start(multiraft.GroupConfig{State: s, Born: true, Campaign: agreement.Campaign})
}

// initialState returns the Raft state of a founder's replica. Its descriptor has no origin yet.
func (r *replica) initialState(f *bootstrapRecord) storage.RangeState {
	index := f.Seed.Index
	d := &ids.Descriptor{ID: ids.RangeID(r.store.id), Span: spanOf(headKey(r.store.id)), Generation: 1}
	s := storage.RangeState{ // the log starts out truncated, so that later replicas need a snapshot
		Descriptor: d, ConfState: raftpb.EnsureConfState(nil), HardState: &raftpb.HardState{Term: new(uint64(1)), Commit: &index},
		Applied: storage.Applied{Index: index, Term: 1}, Truncated: storage.EntryID{Index: index, Term: 1}, Last: index,
	}
	for i, node := range f.Members {
		replica := f.Erased + ids.ReplicaID(i+1)
		d.Replicas = append(d.Replicas, ids.ReplicaDesc{Node: ids.NodeID(node), Replica: replica})
		s.ConfState.Voters = append(s.ConfState.Voters, uint64(replica))
		if node == r.node.cfg.ID {
			s.Replica = replica
		}
	}
	return s
}

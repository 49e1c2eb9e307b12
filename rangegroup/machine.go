package rangegroup

import (
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
)

// group is the part of a Raft group that a replica uses. *multiraft.Group implements it, and tests have an
// implementation of their own.
type group interface {
	Propose(data []byte) (index uint64, err error)
	CanVouch(s multiraft.Stamp) bool
	ProposeEarly(data []byte, s multiraft.Stamp, then func(func(proven bool))) (index uint64, err error)
	ProposeConfChange(cc raftpb.ConfChangeI) (index uint64, err error)
	ApplyConfChange(cc raftpb.ConfChangeI) *raftpb.ConfState
	SetDescriptor(d *ids.Descriptor)
	Later(n int)
	Behind(id ids.ReplicaID) (entries uint64, ok bool)
	Prove(term uint64, done func(ok bool)) (ok, known bool)
	ReadIndex(ctx string) error
	TransferLeader(to ids.ReplicaID)
	TellCommit(index uint64)
	NoteCommitted(at storage.EntryID)
	Installing() bool
	Schedule()
	Wake()
	Status() multiraft.Status
}

var _ group = (*multiraft.Group)(nil)

// machine is a Replica as multiraft drives it. It is a type of its own, so that only multiraft can call these
// methods.
type machine struct{ r *Replica }

var _ multiraft.StateMachine = machine{}

func (m machine) Process(g *multiraft.Group) bool {
	m.r.process(g)
	return false
}

func (m machine) Changed(_ *multiraft.Group, s multiraft.Status) { m.r.changed(s) }

func (m machine) Apply(g *multiraft.Group, entries []*raftpb.Entry) error {
	return m.r.commitAndApply(g, entries)
}

func (m machine) ReadState(g *multiraft.Group, rs multiraft.ReadState) { m.r.readState(g, rs) }

func (m machine) Restored(g *multiraft.Group, s storage.RangeState) error {
	if m.r.group.Load() == nil {
		if err := m.r.host.settleIn(m.r, g); err != nil { // the replica was made for this snapshot
			return err
		}
	}
	m.r.restored(s)
	return nil
}

// Quarantined keeps multiraft from sending snapshots of inconsistent data.
func (m machine) Quarantined() bool { return m.r.quarantined.Load() }

func (m machine) Idle() bool { return m.r.idle() }

package agent

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

// silentSequencer does not answer.
type silentSequencer struct{ rangegroup.Sequencer }

func (silentSequencer) Join(rangegroup.Join)  {}
func (silentSequencer) Known() uint64         { return 0 }
func (silentSequencer) Current() ids.Revision { return 0 }
func (silentSequencer) Floor() ids.Revision   { return 0 }
func (silentSequencer) AuthBar() uint64       { return 0 }

// agentWithReplica returns the agent of node 1, which has replica 7 of range 3. The range has another replica
// on node 2. Nothing runs.
func agentWithReplica(t *testing.T) *Agent { return agentWith(t, descriptor(8, 7)) }

// agentWith is agentWithReplica for another descriptor of the range.
func agentWith(t *testing.T, d *ids.Descriptor) *Agent {
	t.Helper()
	engine, err := storage.Open(storage.Config{
		Dir: "data", FS: vfs.NewMem(), CacheBytes: 1 << 20, MemTableBytes: 1 << 20,
	})
	if err != nil {
		t.Fatal(err)
	}
	net := simnet.New(simnet.Options{})
	groups, err := multiraft.New(multiraft.Config{Node: 1, Engine: engine, Transport: net.Join(1, 1)})
	if err != nil {
		t.Fatal(err)
	}
	ranges, err := rangegroup.New(rangegroup.Config{Node: 1}, rangegroup.Deps{
		Engine: engine, Groups: groups, Sequencer: silentSequencer{}, Clock: clock.Machine{},
	})
	if err != nil {
		t.Fatal(err)
	}
	state := storage.RangeState{
		Descriptor: d, Replica: 7,
		ConfState: raftpb.EnsureConfState(&raftpb.ConfState{Voters: []uint64{2, 7}}),
		HardState: &raftpb.HardState{Term: proto.Uint64(5), Commit: proto.Uint64(10)},
		Applied:   storage.Applied{Index: 10, Term: 5},
		Truncated: storage.EntryID{Term: 5, Index: 10}, Last: 10,
	}
	b := engine.NewBatch()
	b.CreateRange(state)
	if err := b.Commit(true); err != nil {
		t.Fatal(err)
	}
	b.Close()
	if err := ranges.Add(state, false); err != nil {
		t.Fatal(err)
	}
	return New(Config{Node: 1, Logger: zap.NewNop()}, Deps{Engine: engine, Ranges: ranges})
}

// descriptor describes range 3 with a replica on node 2. If mine is not 0, there is one on node 1, too.
func descriptor(generation ids.Generation, mine ids.ReplicaID) *ids.Descriptor {
	d := &ids.Descriptor{ID: 3, Span: ids.UserSpace, Generation: generation, NextReplica: 9}
	d.Replicas = append(d.Replicas, ids.ReplicaDesc{Node: 2, Replica: 2})
	if mine != 0 {
		d.Replicas = append(d.Replicas, ids.ReplicaDesc{Node: 1, Replica: mine})
	}
	return d
}

func (silentSequencer) Pace() *pace.Meter { return nil }

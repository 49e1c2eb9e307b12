package sim

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/replay"
	"github.com/pontoon-kv/pontoon/multiraft/rafttrace"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// A missing sync loses a client's write only if a quorum loses power within milliseconds, which random faults rarely
// achieve. With Options.CheckRaft, each node's disk is therefore audited against what the node has acknowledged: at
// every restart, and right after a sample of its acknowledgements, on a copy that has only the synced data.

// One in this many acknowledgements of each kind is audited at once. An audit opens an engine, so a run can afford a
// few of each kind.
const (
	auditAppends   = 500
	auditVotes     = 20
	auditChanges   = 15
	auditSnapshots = 3
)

// promise is what one replica must still have after a power failure.
type promise struct {
	voteTerm, vote uint64
	// The log reaches index last, unless the replica's term is above term. A later leader may have replaced the entries.
	term, last uint64
	committed  entryID        // stays in the log, or is applied
	applied    uint64         // the last configuration change, after which the cluster may delete a removed replica
	generation ids.Generation // of the last snapshot
}

func (p *promise) voted(term, vote uint64) {
	if term > p.voteTerm {
		p.voteTerm, p.vote = term, vote
	}
}

func (p *promise) appended(term, last uint64) {
	if cmp.Or(cmp.Compare(term, p.term), cmp.Compare(last, p.last)) > 0 {
		p.term, p.last = term, last
	}
}

type replicaKey struct {
	r  ids.RangeID
	id ids.ReplicaID
}

// promises are those of one node, over all its processes.
type promises struct {
	mu        sync.Mutex
	byReplica map[replicaKey]promise // guarded by mu
}

// inEngine returns a copy of the promises about the placement engine, or about the data engine.
func (ps *promises) inEngine(placement bool) map[replicaKey]promise {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	some := maps.Clone(ps.byReplica)
	maps.DeleteFunc(some, func(k replicaKey, _ promise) bool { return (k.r == ids.PlacementRange) != placement })
	return some
}

// promise updates a replica's promise, and audits one in oneIn of the changes.
func (n *Node) promise(k replicaKey, oneIn int, update func(*promise)) {
	n.promises.mu.Lock()
	old := n.promises.byReplica[k]
	p := old
	update(&p)
	n.promises.byReplica[k] = p
	n.promises.mu.Unlock()
	if k.r == ids.PlacementRange || n.syncs.extra.Load() > 0 {
		oneIn = oneIn/4 + 1 // the placement group is rarely written, and a slow disk is easily overtaken
	}
	if p != old && rand.IntN(oneIn) == 0 {
		n.audit("if it lost power now", k.r == ids.PlacementRange, vfs.CrashCloneCfg{})
	}
}

// notePromises records what a replica treats as durable without telling another node.
func (n *Node) notePromises(e rafttrace.Event) {
	k := replicaKey{e.Range.ID, e.Replica}
	var last entryID
	for _, entry := range e.Entries {
		last = entryID{entry.GetTerm(), entry.GetIndex()}
		if e.Point == rafttrace.AfterApply && entry.GetType() != raftpb.EntryNormal {
			n.promise(k, auditChanges, func(p *promise) { p.applied = max(p.applied, last.index) })
		}
	}
	switch e.Point {
	case rafttrace.Elected:
		n.promise(k, auditVotes, func(p *promise) { p.voted(e.Term, uint64(e.Replica)) })
	case rafttrace.AfterSync:
		n.promise(k, auditAppends, func(p *promise) { p.appended(last.term, last.index) })
	case rafttrace.BeforeApply:
		n.promise(k, auditAppends, func(p *promise) {
			if last.index > p.committed.index {
				p.committed = last
			}
		})
	case rafttrace.AfterInstall:
		n.promise(k, auditSnapshots, func(p *promise) { p.generation = e.Range.Generation })
	}
}

// auditedTransport records the votes and acknowledgements that one process sends.
type auditedTransport struct {
	*simnet.Node
	n      *Node
	deaths int64 // of the node, before this process

	second, batches atomic.Int64 // the current second, and the calls of SendRaft in it
}

// batchesPerSecondMax is far above any simulated load. Replicas that answer each other endlessly exceed it, and would
// otherwise slow the run down until it times out.
const batchesPerSecondMax = 20_000

func (t *auditedTransport) SendRaft(to ids.NodeID, msgs []*pontoonpb.RaftMessage) bool {
	if now := time.Now().Unix(); t.second.Swap(now) != now {
		t.batches.Store(0)
	}
	if sent := t.batches.Add(1); sent >= batchesPerSecondMax {
		if sent == batchesPerSecondMax {
			t.n.c.violated("the limit on Raft traffic", fmt.Errorf("node %d keeps sending %v", t.n.index, msgs))
		}
		return false
	}
	for _, sent := range msgs {
		var m raftpb.Message
		if t.n.points.deaths.Load() != t.deaths || proto.Unmarshal(sent.GetMessage(), &m) != nil || m.GetReject() {
			continue // multiraft's own messages are no protobuf, and promise nothing
		}
		k := replicaKey{ids.RangeID(sent.GetRangeId()), ids.ReplicaID(m.GetFrom())}
		switch {
		case m.GetType() == raftpb.MsgVoteResp:
			t.n.promise(k, auditVotes, func(p *promise) { p.voted(m.GetTerm(), m.GetTo()) })
		case m.GetType() == raftpb.MsgAppResp && m.GetIndex() > 0:
			t.n.promise(k, auditAppends, func(p *promise) { p.appended(m.GetTerm(), m.GetIndex()) })
		}
	}
	return t.Node.SendRaft(to, msgs)
}

// auditRestart audits the disk from which the node is about to start.
func (n *Node) auditRestart() {
	for _, placement := range []bool{false, true} {
		n.audit("at its restart", placement, vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: rand.New(rand.NewPCG(0, 0))})
	}
}

// audit copies the node's disk, and checks one of its engines in the background.
func (n *Node) audit(when string, placement bool, crash vfs.CrashCloneCfg) {
	promised := n.promises.inEngine(placement)
	if len(promised) == 0 {
		return
	}
	dirs := node.Config{DataDir: fmt.Sprintf("/n%d", n.index)}
	cfg := storage.Config{Dir: dirs.EngineDir(), FS: n.disk().CrashClone(crash), CacheBytes: 1 << 20, MemTableBytes: 1 << 20}
	if placement {
		cfg.Dir = dirs.PlacementDir()
	}
	n.c.wg.Go(func() {
		replay.Group{}.Enter()
		e, err := storage.Open(cfg)
		if err == nil {
			err = errors.Join(checkPromises(e, promised), n.c.ceiling.checkStored(e), e.Close())
		}
		if err != nil {
			n.c.violated("durability", fmt.Errorf("node %d, %s: %w", n.index, when, err))
		}
	})
}

func checkPromises(e *storage.Engine, promised map[replicaKey]promise) error {
	states, err := e.Ranges() // also finds a log that is truncated beyond the applied index
	if err != nil {
		return err
	}
	stored := map[replicaKey]storage.RangeState{}
	for _, s := range states {
		stored[replicaKey{s.Descriptor.ID, s.Replica}] = s
	}
	for k, p := range promised {
		var removed ids.ReplicaID
		if s, ok := stored[k]; ok {
			err = p.check(e, s)
		} else if removed, err = e.Tombstone(k.r); err == nil && removed < k.id {
			err = errors.New("it is missing, and has no tombstone")
		}
		if err != nil {
			return fmt.Errorf("replica %d of range %d: %w", k.id, k.r, err)
		}
	}
	return nil
}

func (p *promise) check(e *storage.Engine, s storage.RangeState) error {
	switch term, vote := s.HardState.GetTerm(), s.HardState.GetVote(); {
	case term < p.voteTerm || term == p.voteTerm && vote != p.vote:
		return fmt.Errorf("it voted for %d in term %d, but its disk has vote %d in term %d", p.vote, p.voteTerm, vote, term)
	case term < p.term || term == p.term && s.Last < p.last:
		return fmt.Errorf("it acknowledged entry %d in term %d, but its disk ends at entry %d in term %d", p.last, p.term, s.Last, term)
	case s.Applied.Index < p.applied:
		return fmt.Errorf("it applied the configuration change at entry %d, but its disk has applied only %d", p.applied, s.Applied.Index)
	case s.Descriptor.Generation < p.generation:
		return fmt.Errorf("it installed a snapshot of generation %d, but its disk has %v", p.generation, s.Descriptor)
	case p.committed.index <= s.Applied.Index:
		return nil
	}
	if term, err := e.Term(s.Descriptor.ID, p.committed.index); err != nil || term != p.committed.term {
		return errors.Join(fmt.Errorf("it applied %+v, but the log on its disk lacks that entry", p.committed), err)
	}
	return nil
}

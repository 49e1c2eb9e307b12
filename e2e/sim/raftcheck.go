package sim

import (
	"fmt"
	"hash/maphash"
	"maps"
	"slices"
	"sync"

	"github.com/pontoon-kv/pontoon/multiraft/rafttrace"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// raftChecker checks the safety properties of the Raft paper on every event of every replica. It finds a
// violation when it happens, even if no client ever sees the consequences.
type raftChecker struct {
	mu     sync.Mutex
	groups map[ids.RangeID]*raftGroup // guarded by mu
}

// entryID identifies a log entry within its range.
type entryID struct{ term, index uint64 }

// raftGroup is everything that the replicas of one range have done.
type raftGroup struct {
	leaders   map[uint64]election
	entries   map[entryID]uint64 // the hash of each entry that any log has held
	committed map[uint64]uint64  // the term of the committed entry at each index
	// top is the committed entry with the highest index. It was committed in topTerm or earlier.
	top     entryID
	topTerm uint64
	newest  *ids.Descriptor
	held    map[ids.NodeID]holding
}

// holding is what one node has of a range.
type holding struct {
	last       entryID // synced or applied
	generation ids.Generation
}

// election records a leader, and the end of its log when it won.
type election struct {
	node int
	last entryID
}

// lacks reports whether the leader's log cannot have contained an entry.
func (l election) lacks(e entryID) bool { return l.last.index < e.index || l.last.term < e.term }

// moment is an event after which a range is especially vulnerable to faults.
type moment struct {
	kind  momentKind
	node  int // where it happened first
	desc  *ids.Descriptor
	index uint64 // of the entry, for a configuration change
}

type momentKind string

const (
	afterNewLearner momentKind = "new learner"
	afterConfChange momentKind = "configuration change"
	afterReshape    momentKind = "split or merge"
	afterElection   momentKind = "election"
)

// observe records an event of a node. It returns a moment if the event begins one, and a violated property.
func (k *raftChecker) observe(n *Node, e rafttrace.Event) (m moment, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	g := k.groupLocked(e.Range)
	m = moment{node: n.index, desc: e.Range}
	if old := g.newest; e.Range.Generation > old.Generation {
		g.newest = e.Range
		if e.Range.EndSince != old.EndSince || e.Range.Frozen != nil {
			m.kind = afterReshape
		}
	}
	held := holding{g.held[n.id].last, e.Range.Generation}
	for _, entry := range e.Entries {
		id := entryID{entry.GetTerm(), entry.GetIndex()}
		switch e.Point {
		case rafttrace.Elected:
			m.kind, err = afterElection, g.elect(e.Term, election{n.index, id})
		case rafttrace.BeforeAppend:
			if _, seen := g.entries[id]; !seen && entry.GetType() != raftpb.EntryNormal {
				m.kind, m.index = changeKind(entry), id.index
			}
			err = g.match(id, entry)
		case rafttrace.AfterSync:
			held.last = id
		case rafttrace.BeforeApply:
			if err = g.match(id, entry); err == nil {
				err = g.commit(id, e.Term)
			}
			if held.last.index <= id.index {
				held.last = id
			}
		}
		if err != nil {
			return m, fmt.Errorf("range %d, node %d: %w", e.Range.ID, n.index, err)
		}
	}
	if e.Point != rafttrace.BeforeInstall { // its descriptor is the snapshot's
		g.held[n.id] = held
	}
	return m, nil
}

// changeKind tells the changes that affect quorums from those that only add a learner.
func changeKind(e *raftpb.Entry) momentKind {
	var cc raftpb.ConfChangeV2
	if proto.Unmarshal(e.GetData(), &cc) == nil && len(cc.Changes) == 1 && cc.Changes[0].GetType() == raftpb.ConfChangeAddLearnerNode {
		return afterNewLearner
	}
	return afterConfChange
}

func (k *raftChecker) groupLocked(d *ids.Descriptor) *raftGroup {
	if k.groups == nil {
		k.groups = map[ids.RangeID]*raftGroup{}
	}
	if k.groups[d.ID] == nil {
		k.groups[d.ID] = &raftGroup{
			leaders: map[uint64]election{}, entries: map[entryID]uint64{}, committed: map[uint64]uint64{},
			newest: d, held: map[ids.NodeID]holding{},
		}
	}
	return k.groups[d.ID]
}

func (g *raftGroup) elect(term uint64, l election) error {
	if old, ok := g.leaders[term]; ok {
		return fmt.Errorf("election safety: node %d has already won term %d", old.node, term)
	}
	g.leaders[term] = l
	if term > g.topTerm && l.lacks(g.top) {
		return fmt.Errorf("leader completeness: it wins term %d with a log that ends at %+v, but %+v is committed",
			term, l.last, g.top)
	}
	return nil
}

var entrySeed = maphash.MakeSeed()

func (g *raftGroup) match(id entryID, e *raftpb.Entry) error {
	hash := maphash.Bytes(entrySeed, e.GetData()) + uint64(e.GetType())
	if old, ok := g.entries[id]; ok && old != hash {
		return fmt.Errorf("log matching: two different entries are %+v", id)
	}
	g.entries[id] = hash
	return nil
}

// commit records that a replica in the given term has found an entry committed.
func (g *raftGroup) commit(id entryID, term uint64) error {
	if old, ok := g.committed[id.index]; ok {
		if old != id.term {
			return fmt.Errorf("state machine safety: entries of terms %d and %d are committed at index %d", old, id.term, id.index)
		}
		return nil
	}
	g.committed[id.index] = id.term
	if id.index > g.top.index {
		g.top, g.topTerm = id, term
	}
	for later, l := range g.leaders {
		if later > term && l.lacks(id) {
			return fmt.Errorf("leader completeness: %+v is committed in term %d, but node %d won term %d with a log that ends at %+v",
				id, term, l.node, later, l.last)
		}
	}
	return nil
}

// ranges returns the newest descriptors of the ranges that have not been merged away, by ID.
func (k *raftChecker) ranges() (live []*ids.Descriptor) {
	k.mu.Lock()
	defer k.mu.Unlock()
	var all []*ids.Descriptor
	for _, id := range slices.Sorted(maps.Keys(k.groups)) {
		all = append(all, k.groups[id].newest)
	}
	for _, d := range all {
		// The placement group's span overlaps those of the lease ranges, but it takes part in no merge.
		absorbs := func(o *ids.Descriptor) bool { return o.ID != ids.PlacementRange && o.Outlives(d) }
		if d.ID == ids.PlacementRange || !slices.ContainsFunc(all, absorbs) {
			live = append(live, d)
		}
	}
	return live
}

// survives reports whether every range has a voter outside lost that holds all committed entries and has applied
// all changes to the range.
func (k *raftChecker) survives(lost []ids.NodeID) bool {
	live := k.ranges()
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, d := range live {
		g := k.groups[d.ID]
		if !slices.ContainsFunc(g.newest.Replicas, func(r ids.ReplicaDesc) bool {
			h := g.held[r.Node]
			return !slices.Contains(lost, r.Node) && !r.Learner && !r.Leaving &&
				h.generation == g.newest.Generation && h.last.term == g.top.term && h.last.index >= g.top.index
		}) {
			return false
		}
	}
	return true
}

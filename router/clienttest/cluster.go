// Package clienttest has a cluster of ranges without Raft groups or disks. It is for tests of package
// router, and of packages that use a client. It notices reads that a replica must not serve.
//
// A Cluster is one true keyspace, split into ranges, and nodes that see it late. A node's replicas have
// everything up to the node's applied revision. Log indexes equal revisions here.
package clienttest

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/eval/evaltest"
	"github.com/pontoon-kv/pontoon/router"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// Cluster is the keyspace and its nodes. It fails the test if a replica is read above what it has applied, or
// under a lock. The exported fields are set while no request runs.
type Cluster struct {
	Nodes map[ids.NodeID]*Node
	Lag   time.Duration // until followers apply
	// NoDirectory makes look-ups of ranges wait until their context ends.
	NoDirectory atomic.Bool
	// BeforeRead, if set, is called before each read of a replica. Its error fails the read.
	BeforeRead atomic.Pointer[func(at ids.Revision) error]
	// KeysRead counts the keys that nodes have read from their replicas.
	KeysRead atomic.Int64
	// ValueBytesRead is the size of their values.
	ValueBytesRead atomic.Int64
	// PeerBytes is the size of the calls between nodes and of their replies.
	PeerBytes atomic.Int64

	t  testing.TB
	mu struct {
		sync.Mutex
		store   *evaltest.Store
		descs   []*ids.Descriptor
		leaders map[ids.RangeID]ids.NodeID
		nextID  ids.RangeID
		locks   []*lock
		settles []*pontoonpb.SettleRequest // those that were answered or delayed
	}
}

// New makes nodes 1…n. The user space is split at splits, and range i has replicas on the three nodes from i
// on. The first of them leads.
func New(t testing.TB, n int, splits ...string) *Cluster {
	c := &Cluster{t: t, Nodes: map[ids.NodeID]*Node{}}
	c.mu.store = evaltest.New()
	c.mu.leaders = map[ids.RangeID]ids.NodeID{}
	start := ids.UserSpace.Start
	for i := 0; i <= len(splits); i++ {
		end := ids.UserSpace.End
		if i < len(splits) {
			end = ids.UserKey([]byte(splits[i]))
		}
		d := &ids.Descriptor{
			ID: ids.FirstUserRange + ids.RangeID(i), Span: ids.Span{Start: start, End: end}, Generation: 1,
		}
		for k := range min(n, 3) {
			d.Replicas = append(d.Replicas, ids.ReplicaDesc{
				Node: ids.NodeID((i+k)%n + 1), Replica: ids.ReplicaID(k + 1),
			})
		}
		c.mu.descs = append(c.mu.descs, d)
		c.mu.leaders[d.ID] = d.Replicas[0].Node
		start = end
	}
	c.mu.nextID = ids.FirstUserRange + ids.RangeID(len(splits)) + 1
	for i := range n {
		nd := &Node{ID: ids.NodeID(i + 1), Txner: NoTxns{}, Memory: budget.New(0), c: c}
		nd.mu.applied, nd.mu.changed = 1, make(chan struct{})
		nd.mu.claims, nd.mu.calls = map[ids.RangeID]rangegroup.Claim{}, map[router.CallKind]int{}
		nd.steps.Single = nd.receiveRange
		c.Nodes[nd.ID] = nd
		nd.Open(router.Config{})
	}
	return c
}

// Run runs f on a cluster under virtual time. It returns only when every goroutine has ended.
func Run(t *testing.T, nodes int, splits []string, f func(c *Cluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, nodes, splits...)
		defer c.Close()
		f(c)
	})
}

// Close closes the nodes' clients.
func (c *Cluster) Close() {
	for _, n := range c.Nodes {
		n.Client.Close()
	}
}

// Range returns the descriptor of a range, or nil.
func (c *Cluster) Range(id ids.RangeID) *ids.Descriptor {
	for _, d := range c.Ranges() {
		if d.ID == id {
			return d
		}
	}
	return nil
}

// Ranges returns the descriptors of all ranges.
func (c *Cluster) Ranges() []*ids.Descriptor {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.mu.descs)
}

// SetRanges replaces the descriptors of all ranges.
func (c *Cluster) SetRanges(ds []*ids.Descriptor) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.descs = ds
}

// Current returns the current revision.
func (c *Cluster) Current() ids.Revision {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.store.Revision()
}

// Lead makes a node the leader of a range. Node 0 means that the range has no leader.
func (c *Cluster) Lead(id ids.RangeID, n ids.NodeID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.leaders[id] = n
}

// Leader returns the leader of a range.
func (c *Cluster) Leader(id ids.RangeID) ids.NodeID {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.leaders[id]
}

// Do executes a request on the true keyspace, without the clients.
func (c *Cluster) Do(req proto.Message) *evaltest.Outcome {
	c.mu.Lock()
	defer c.mu.Unlock()
	o := c.mu.store.Do(req)
	c.mu.store.Flush()
	return o
}

// History returns every version that was written.
func (c *Cluster) History() []eval.Write {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.mu.store.History)
}

// Compact raises the compaction floor. Clients learn it with their next claim.
func (c *Cluster) Compact(at ids.Revision) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.store.Compact(int64(at))
}

// NewRange reserves a range id.
func (c *Cluster) NewRange() ids.RangeID {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.nextID++
	return c.mu.nextID - 1
}

// Split splits the range that holds a key. The right side keeps the replicas, and its last replica leads.
func (c *Cluster) Split(key string) { c.split(ids.UserKey([]byte(key)), c.NewRange()) }

func (c *Cluster) split(at []byte, right ids.RangeID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i, d := range c.mu.descs {
		if !d.Span.Contains(at) {
			continue
		}
		l, r := *d, *d
		l.Generation, r.Generation = d.Generation+1, d.Generation+1
		l.Span.End, r.Span.Start = at, at
		r.ID = right
		c.mu.leaders[r.ID] = d.Replicas[len(d.Replicas)-1].Node
		c.mu.descs = slices.Replace(c.mu.descs, i, i+1, &l, &r)
		return
	}
}

// Move gives a range other replicas. The first of them leads.
func (c *Cluster) Move(id ids.RangeID, to ...ids.NodeID) *ids.Descriptor {
	c.mu.Lock()
	defer c.mu.Unlock()
	i := slices.IndexFunc(c.mu.descs, func(d *ids.Descriptor) bool { return d.ID == id })
	d := *c.mu.descs[i]
	d.Generation++
	d.Replicas = nil
	for k, n := range to {
		d.Replicas = append(d.Replicas, ids.ReplicaDesc{
			Node: n, Replica: ids.ReplicaID(10*d.Generation) + ids.ReplicaID(k),
		})
	}
	c.mu.descs[i], c.mu.leaders[id] = &d, to[0]
	return &d
}

// Change does what the leader of a range does for a split or a transfer.
func (c *Cluster) Change(req rangegroup.Request) (proto.Message, error) {
	d := c.Range(req.Range)
	changed := []*ids.Descriptor{d}
	switch m := req.Op.(type) {
	case *pontoonpb.TransferRequest:
		c.Lead(d.ID, ids.NodeID(m.To))
	case *pontoonpb.SplitRequest:
		if m.Generation != uint64(d.Generation) {
			return nil, status.Error(codes.FailedPrecondition, "look again")
		}
		c.split(m.Key, ids.RangeID(m.NewRange))
		changed = []*ids.Descriptor{c.Range(d.ID), c.Range(ids.RangeID(m.NewRange))}
	}
	return &pontoonpb.ChangeReply{Ranges: wire.DescriptorsToProto(changed)}, nil
}

// Spread makes a revision known: to one node at once, and to the others after the lag.
func (c *Cluster) Spread(rev ids.Revision, from ids.NodeID) {
	c.Nodes[from].Apply(rev)
	for _, n := range c.Nodes {
		if n.ID == from {
			continue
		}
		if c.Lag == 0 {
			n.Apply(rev)
		} else {
			time.AfterFunc(c.Lag, func() { n.Apply(rev) })
		}
	}
}

// Descriptors implements router.Directory.
func (c *Cluster) Descriptors(ctx context.Context) ([]*ids.Descriptor, error) {
	if c.NoDirectory.Load() {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return c.Ranges(), nil
}

// Lookup implements router.Directory. It returns all ranges, which the contract allows.
func (c *Cluster) Lookup(ctx context.Context, _ []ids.Span) ([]*ids.Descriptor, error) {
	return c.Descriptors(ctx)
}

// Sequencer returns the cluster's sequencer as a node sees it.
func (n *Node) Sequencer() router.Sequencer { return sequencer{n} }

type sequencer struct{ n *Node }

func (s sequencer) Pace() *pace.Meter { return &s.n.Meter }

func (s sequencer) SequencerNode() ids.NodeID { return 0 }

func (s sequencer) Silent() time.Duration { return 0 }

// Prover returns none, because the leaders here prove all claims.
func (s sequencer) Prover() *vouch.Prover { return nil }

func (s sequencer) Current() ids.Revision { return 1 }

func (s sequencer) Confirm(ctx context.Context) (current, floor ids.Revision, err error) {
	if s.n.NoSequencer.Load() {
		<-ctx.Done()
	}
	if err := ctx.Err(); err != nil {
		return 0, 0, err
	}
	c := s.n.c
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.store.Revision(), c.mu.store.Floor(), nil
}

package clienttest

import (
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// lock is an exclusive lock of an undecided transaction. The true keyspace already has the transaction's
// effects. A replica has them once it has applied the entry that settled the lock.
type lock struct {
	id          ids.RangeID
	span        ids.Span
	commitAfter ids.Revision
	hold        <-chan struct{}
	settled     uint64 // index of the entry that ended the transaction here; 0: it is undecided
}

// LockKey locks a key. The transaction commits after a revision; 0 means the current one. hold delays the
// answers to settles; nil: they are answered at once.
func (c *Cluster) LockKey(key string, commitAfter ids.Revision, hold <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	k := ids.UserKey([]byte(key))
	if commitAfter == 0 {
		commitAfter = c.mu.store.Revision()
	}
	l := &lock{span: ids.Span{Start: k, End: ids.Next(k)}, commitAfter: commitAfter, hold: hold}
	for _, d := range c.mu.descs {
		if d.Span.Contains(k) {
			l.id = d.ID
		}
	}
	c.mu.locks = append(c.mu.locks, l)
}

// locked returns the locks that a claim of a range lists.
func (c *Cluster) locked(id ids.RangeID, rev ids.Revision) (out []rangegroup.LockedSpan) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, l := range c.mu.locks {
		if l.id == id && l.settled == 0 && l.commitAfter < rev {
			out = append(out, rangegroup.LockedSpan{Span: l.span, CommitAfter: l.commitAfter})
		}
	}
	return out
}

// Settles returns the settles so far.
func (c *Cluster) Settles() []*pontoonpb.SettleRequest {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.mu.settles)
}

// step serves requests that are not clients' own.
func (n *Node) step(req rangegroup.Request, done func(proto.Message, error)) {
	switch m := req.Op.(type) {
	case *pontoonpb.SettleRequest:
		n.c.settle(n, m, done)
	case *pontoonpb.PrepareRequest:
		done(&pontoonpb.PrepareReply{Token: 7, Observations: []*pontoonpb.Observation{{Count: 3}}}, nil)
	case *pontoonpb.YieldRequest:
		done(&pontoonpb.YieldReply{}, nil)
	case *pontoonpb.CommitRequest:
		done(&pontoonpb.CommitReply{Outcome: pontoonpb.Outcome_OUTCOME_COMMITTED, Revision: 9}, nil)
	case *pontoonpb.SplitRequest, *pontoonpb.TransferRequest:
		done(n.c.Change(req))
	default:
		n.c.t.Errorf("a request that the fake does not know: %T", req.Op)
	}
}

// settle ends the transactions whose locks a request names, each with an entry of its own.
func (c *Cluster) settle(n *Node, m *pontoonpb.SettleRequest, done func(proto.Message, error)) {
	c.mu.Lock()
	c.mu.settles = append(c.mu.settles, m)
	locks := slices.Clone(c.mu.locks)
	c.mu.Unlock()
	go func() {
		index := uint64(0)
		for _, l := range locks {
			for _, s := range m.Spans {
				if !l.span.Overlaps(wire.SpanFromProto(s)) || int64(l.commitAfter) >= m.At {
					continue
				}
				if l.hold != nil {
					<-l.hold
				}
				c.Do(&pb.PutRequest{Key: []byte("~"), Value: []byte("entry")})
				rev := c.Current()
				c.Spread(rev, n.ID)
				c.mu.Lock()
				l.settled = uint64(rev)
				c.mu.Unlock()
				index = uint64(rev)
			}
		}
		done(&pontoonpb.SettleReply{Index: index}, nil)
	}()
}

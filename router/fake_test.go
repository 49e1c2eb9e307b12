package router

import (
	"cmp"
	"context"
	"errors"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
)

var (
	errNotSent = errors.New("fake: not sent")
	errLost    = errors.New("fake: connection lost")
)

// fakeNode is node 1 of a cluster with one range and three nodes. Tests with a whole cluster are in package
// router.
type fakeNode struct {
	Ranges
	Sender
	sequencer Sequencer // nil: one that is never called
}

func (n *fakeNode) client(t testing.TB) *Client {
	c, err := New(Config{Node: 1, Caller: func(context.Context) (_, _ string) { return "", "" }},
		Deps{Ranges: n, Sender: n, Directory: fakeDirectory{}, Sequencer: cmp.Or[Sequencer](n.sequencer, fakeSequencer{})})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	d := &ids.Descriptor{ID: ids.FirstUserRange, Generation: 1, Span: ids.UserSpace}
	for node := range ids.NodeID(3) {
		d.Replicas = append(d.Replicas, ids.ReplicaDesc{Node: node + 1, Replica: ids.ReplicaID(node + 1)})
	}
	c.Learn(d)
	return c
}

func (n *fakeNode) Confirm(_ ids.RangeID, _ ids.Generation, done func(rangegroup.Claim, error)) {
	done(rangegroup.Claim{}, nil)
}

func (n *fakeNode) ConfirmAllLocal(items []*pontoonpb.ConfirmItem, _ bool, done func(int, rangegroup.Claim, error)) {
	for i := range items {
		done(i, rangegroup.Claim{}, nil)
	}
}

// Status says that there is no local replica, unless the test has Ranges.
func (n *fakeNode) Status(id ids.RangeID) (rangegroup.Status, bool) {
	if n.Ranges == nil {
		return rangegroup.Status{}, false
	}
	return n.Ranges.Status(id)
}

func (n *fakeNode) NotSent(err error) bool { return errors.Is(err, errNotSent) }

// fakeDirectory and fakeSequencer are not asked for ranges or revisions in these tests.
type (
	fakeDirectory struct{ Directory }
	fakeSequencer struct{ Sequencer }
)

func (fakeSequencer) Pace() *pace.Meter     { return new(pace.Meter) }
func (fakeSequencer) Prover() *vouch.Prover { return nil }

package archive

import (
	"context"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// manyLeases makes the summaries of pieces with leases as large as a few hundred thousand ended leases would.
type manyLeases struct{ *leasing }

// Write implements Nodes.
func (c manyLeases) Write(ctx context.Context, n ids.NodeID, t *pontoonpb.BackupWrite) (*pontoonpb.BackupPiece, error) {
	p, err := c.leasing.Write(ctx, n, t)
	if s, _ := (&Piece{Summary: p.GetSummary()}).summary(); len(s.leases) > 0 {
		for len(p.Summary) < summariesBytesMax*2/5 {
			p.Summary = append(p.Summary, 2, 1, 1) // the next lease ID, attached at no revision
		}
	}
	return p, err
}

// TestSummariesAreBounded: a workload with many brief leases must not make manifests arbitrarily large. The keys of
// the pieces without a summary keep their leases.
func TestSummariesAreBounded(t *testing.T) {
	longtest.Skip(t)
	const leased, plain = 4, 4
	c := newLeasing(1)
	for i := range leased + plain {
		c.splitLocked(numbered(i))
		if i < leased {
			c.put(i, 2000, c.grant())
		} else {
			c.put(i, 2000, 0)
		}
	}
	o := c.options()
	o.Nodes = manyLeases{c}
	m, err := c.a.Run(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	size, kept := 0, 0
	for _, p := range m.Pieces {
		if size += len(p.Summary); p.Summary != nil {
			kept++
		}
	}
	if size > summariesBytesMax || kept != 2+plain {
		t.Fatalf("%d summaries have %d bytes, want %d with at most %d", kept, size, 2+plain, summariesBytesMax)
	}
	h := prepare(t, c.a, 0, BumpDefault)
	want := history(c.all, ids.UserSpace, h.header.Floor, m.Revision, true)
	ring{nodes: 3, replicas: 1, rangeBytes: 4 << 10}.addsUp(t, h, want)
}

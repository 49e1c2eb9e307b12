package placement

import (
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/placement/internal/directory"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

// directoryServer answers the directory queries of a client on another node, and counts the bytes.
type directoryServer struct {
	client         *Client
	bytes, largest atomic.Int64
}

func boundary(i int) []byte { return ids.UserKey(fmt.Appendf(nil, "/some/prefix/%07d", i)) }

// serveDirectory serves ranges 10, 11 and so on.
func serveDirectory(t *testing.T, ranges int) *directoryServer {
	c, dir, s := newCluster(t, 0, ProofLease), directory.New(), &directoryServer{}
	for i := range ranges {
		dir.Put(&ids.Descriptor{
			ID: ids.RangeID(10 + i), Span: ids.Span{Start: boundary(i), End: boundary(i + 1)}, Generation: 1,
			Replicas: []ids.ReplicaDesc{{Node: 1, Replica: 1}},
		})
	}
	server, far := c.net.Join(1, 1), c.net.Join(2, 1)
	server.Handle(transport.MethodPlacement, func(_ ids.NodeID, payload []byte, done func([]byte, error)) {
		call, reply := &pontoonpb.PlacementCall{}, &pontoonpb.PlacementReply{}
		if err := proto.Unmarshal(payload, call); err != nil {
			t.Error(err)
		}
		queryRanges(dir, call.GetQuery(), reply)
		s.bytes.Add(int64(proto.Size(reply)))
		s.largest.Store(max(s.largest.Load(), int64(proto.Size(reply)), int64(len(payload))))
		done(proto.Marshal(reply))
	})
	c.must(server.Start())
	c.must(far.Start())
	t.Cleanup(func() { server.Close(); far.Close() })
	var err error
	s.client, err = NewClient(ClientConfig{
		Node: 2, Incarnation: 1, Nodes: []ids.NodeID{1}, LeaseDuration: time.Second, Transport: far,
	})
	c.must(err)
	return s
}

// lookup returns the IDs of the ranges found, in order and without duplicates.
func (s *directoryServer) lookup(t *testing.T, spans ...ids.Span) (found []ids.RangeID) {
	ds, err := s.client.Lookup(t.Context(), spans)
	if err != nil {
		t.Fatal(err)
	}
	for _, d := range ds {
		found = append(found, d.ID)
	}
	slices.Sort(found)
	return slices.Compact(found)
}

func TestLookupCost(t *testing.T) {
	for _, ranges := range []int{100, 20_000} {
		synctest.Test(t, func(t *testing.T) {
			s := serveDirectory(t, ranges)
			found := s.lookup(t, ids.Span{Start: boundary(50), End: ids.Next(boundary(50))})
			if !slices.Equal(found, []ids.RangeID{59, 60}) || s.bytes.Load() > 200 {
				t.Errorf("%d ranges: found %v in %d bytes", ranges, found, s.bytes.Load())
			}
		})
	}
}

// TestLookupPages looks up one wide span, and many narrow ones.
func TestLookupPages(t *testing.T) {
	const ranges = 12_000
	var narrow []ids.Span
	for i := range ranges {
		narrow = append(narrow, ids.Span{Start: ids.Next(boundary(i)), End: boundary(i + 1)})
	}
	for _, spans := range [][]ids.Span{{ids.SystemSpan, ids.UserSpace}, narrow} {
		synctest.Test(t, func(t *testing.T) {
			s := serveDirectory(t, ranges)
			if found := s.lookup(t, spans...); len(found) != ranges || s.largest.Load() > pageBytes*5/4 {
				t.Errorf("%d spans: found %d ranges; the largest message had %d bytes", len(spans), len(found), s.largest.Load())
			}
		})
	}
}

package api

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/router/clienttest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
)

// recorder is the client of a stream.
type recorder struct {
	grpc.ServerStream
	chunks []*pb.RangeResponse
	onSend func()
}

func (r *recorder) Context() context.Context { return context.Background() }
func (r *recorder) Send(resp *pb.RangeStreamResponse) error {
	r.chunks = append(r.chunks, resp.RangeResponse)
	if r.onSend != nil {
		r.onSend()
	}
	return nil
}

// A stream returns a range in chunks. Together they equal the normal response, at one revision, whatever is
// written meanwhile.
func TestRangeStream(t *testing.T) {
	seed := longtest.NextSeed(t)
	rng := rand.New(rand.NewPCG(seed, 1))
	bubble(t, 5, []string{"07", "08", "15", "22", "22x", "30"}, func(c *fakeCluster) {
		c.Load(rng, 300)
		for i := range 300 {
			n := c.nodes[ids.NodeID(1+rng.IntN(5))]
			req := clienttest.RandomRange(rng, int64(c.Current()))
			req.SortOrder, req.SortTarget, req.MinModRevision, req.MaxCreateRevision = 0, 0, 0, 0
			req.Serializable = false // otherwise the response may be older
			want := c.Do(proto.Clone(req))
			rec := &recorder{onSend: func() { c.Load(rng, 3) }}
			err := n.services.KV().RangeStream(proto.CloneOf(req), rec)
			if err != nil || want.Err != nil {
				if !errors.Is(err, want.Err) {
					t.Fatalf("seed %d, stream %d %v: error %v, want %v", seed, i, req, err, want.Err)
				}
				continue
			}
			got := &pb.RangeResponse{}
			for k, chunk := range rec.chunks {
				last := k == len(rec.chunks)-1
				if (chunk.Header != nil) != last || !last && (chunk.Count != 0 || chunk.More) {
					t.Fatalf("seed %d, stream %d: chunk %d of %d is %v", seed, i, k, len(rec.chunks), chunk)
				}
				got.Kvs = append(got.Kvs, chunk.Kvs...)
				got.Header, got.Count, got.More = chunk.Header, chunk.Count, chunk.More
			}
			got.Header = &pb.ResponseHeader{Revision: got.Header.Revision}
			if !proto.Equal(got, want.Response) {
				t.Fatalf("seed %d, stream %d %v\n got %v\nwant %v", seed, i, req, got, want.Response)
			}
		}
	})
}

func TestRangeAdmin(t *testing.T) {
	bubble(t, 5, []string{"m"}, func(c *fakeCluster) {
		c.nodes[5].deps.Placement = &fakePlacement{c: c, silent: 1}
		admin := c.nodes[5].open(t, Config{}).Admin()
		list, err := admin.RangeList(context.Background(), &pontoonpb.RangeListRequest{CountKeys: true})
		if err != nil || len(list.Ranges) != 2 || len(list.Errors) != 0 {
			t.Fatalf("%v, %v", list, err)
		}
		for i, want := range []uint64{1, 2} {
			if r := list.Ranges[i]; r.Leader != want || len(r.Replicas) != 3 || r.Keys != 5 || r.SizeBytes != 100 {
				t.Errorf("range %d: %v", i, r)
			}
		}
		ranges := c.Ranges()
		c.SetRanges(append(c.Ranges(), &ids.Descriptor{
			ID: ids.PlacementRange, Replicas: []ids.ReplicaDesc{{Node: 1, Replica: 4}, {Node: 2, Replica: 5}},
		}))
		group, err := admin.RangeShow(context.Background(), &pontoonpb.RangeShowRequest{RangeId: uint64(ids.PlacementRange)})
		if err != nil || group.Range.Leader != 1 || len(group.Range.Replicas) != 2 || group.Range.Replicas[1].Replica != 5 {
			t.Errorf("the placement group: %v, %v", group, err)
		}
		c.SetRanges(ranges)
		c.nodes[5].OnCall = func(to ids.NodeID, _ router.CallKind, _ []byte) (error, bool) {
			if to == 1 {
				return clienttest.ErrNotSent, false
			}
			return nil, true
		}
		show, err := admin.RangeShow(context.Background(), &pontoonpb.RangeShowRequest{Key: []byte("a")})
		if err != nil || show.Range.Leader != 0 || len(show.Range.Replicas) != 2 ||
			!slices.Equal(show.Errors, []string{"node one cannot be reached, last seen 1m30s ago"}) {
			t.Errorf("without the leader's node: %v, %v", show, err)
		}
		if _, err = admin.RangeShow(context.Background(), &pontoonpb.RangeShowRequest{RangeId: 99}); err == nil || !strings.Contains(err.Error(), "no range 99") {
			t.Errorf("a range that does not exist: %v", err)
		}
	})
}

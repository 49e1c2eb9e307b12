package router_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/halfway"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/router/clienttest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// failingReplicas are a node's replicas whose reads may return some of their keys together with an error.
type failingReplicas struct {
	*clienttest.Node
	faults *halfway.Faults
}

func (r failingReplicas) Read(ctx context.Context, id ids.RangeID, span ids.Span, at ids.Revision, q eval.Query) (eval.Part, error) {
	part, err := r.Node.Read(ctx, id, span, at, q)
	if err == nil {
		part.KVs, err = halfway.Cut(r.faults, part.KVs)
	}
	return part, err
}

// failReads gives each node a new client that reads failingReplicas.
func failReads(t *testing.T, c *clienttest.Cluster, faults *halfway.Faults) {
	for _, n := range c.Nodes {
		n.Client.Close()
		deps := router.Deps{Ranges: failingReplicas{Node: n, faults: faults}, Sender: n, Directory: c, Sequencer: n.Sequencer(), Memory: n.Memory}
		client, err := router.New(router.Config{Node: n.ID, Caller: clienttest.Anonymous}, deps)
		if err != nil {
			t.Fatal(err)
		}
		n.Client = client
	}
}

// TestReplicasFailHalfway: whichever reads of replicas are retried, each kind of request returns every key once.
func TestReplicasFailHalfway(t *testing.T) {
	for name, read := range map[string]func(*clienttest.Node, *pb.RangeRequest) (*pb.RangeResponse, error){
		"range":  readAsRange,
		"stream": readAsStream,
		"txn":    readAsTxn,
	} {
		t.Run(name, func(t *testing.T) {
			seed := longtest.NextSeed(t)
			rng := rand.New(rand.NewPCG(seed, 1))
			clienttest.Run(t, 5, []string{"07", "08", "15", "22", "22x", "30"}, func(c *clienttest.Cluster) {
				c.Load(rng, 300)
				faults := halfway.Random(seed, 0.1)
				failReads(t, c, faults)
				for i := range 200 {
					req := clienttest.RandomRange(rng, int64(c.Current()))
					if name == "stream" { // it supports neither
						req.SortOrder, req.SortTarget = 0, 0
						req.MinModRevision, req.MaxCreateRevision = 0, 0
					}
					want := c.Do(proto.Clone(req))
					got, err := read(c.Nodes[ids.NodeID(1+rng.IntN(5))], proto.CloneOf(req))
					if !errors.Is(err, want.Err) {
						t.Fatalf("seed %d, request %d %v: error %v, want %v", seed, i, req, err, want.Err)
					}
					if err != nil {
						continue
					}
					got.Header = want.Response.(*pb.RangeResponse).Header
					if !proto.Equal(got, want.Response) {
						t.Fatalf("seed %d, request %d %v\n got %v\nwant %v", seed, i, req, got, want.Response)
					}
				}
				if faults.Failures() == 0 {
					t.Error("no read has failed")
				}
			})
		})
	}
}

func readAsRange(n *clienttest.Node, req *pb.RangeRequest) (*pb.RangeResponse, error) {
	return n.Client.Range(context.Background(), req)
}

func readAsStream(n *clienttest.Node, req *pb.RangeRequest) (*pb.RangeResponse, error) {
	if req.CountOnly { // package router does not stream a count
		return readAsRange(n, req)
	}
	chunks, err := n.Stream(req)
	joined := &pb.RangeResponse{}
	for _, chunk := range chunks {
		proto.Merge(joined, chunk)
	}
	return joined, err
}

// readAsTxn adds a comparison of all keys, so that the transaction spans all ranges.
func readAsTxn(n *clienttest.Node, req *pb.RangeRequest) (*pb.RangeResponse, error) {
	allExist := &pb.Compare{Key: []byte{0}, RangeEnd: []byte{0}, Target: pb.Compare_VERSION, Result: pb.Compare_GREATER}
	resp, err := n.Txn(context.Background(), &pb.TxnRequest{Compare: []*pb.Compare{allExist}, Success: []*pb.RequestOp{opGet(req)}})
	if err != nil {
		return nil, err
	}
	if !resp.Succeeded {
		return nil, errors.New("the comparison has failed")
	}
	return resp.Responses[0].GetResponseRange(), nil
}

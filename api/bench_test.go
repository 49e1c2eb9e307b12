package api

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/router/clienttest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
)

// quickRanges answers at once, so that the benchmark measures only this package.
type quickRanges struct{ *fakeNode }

func (q quickRanges) Submit(_ rangegroup.Request, done func(proto.Message, error)) {
	done(&pb.PutResponse{Header: &pb.ResponseHeader{Revision: 5}}, nil)
}
func (q quickRanges) Confirm(_ ids.RangeID, _ ids.Generation, done func(rangegroup.Claim, error)) {
	done(rangegroup.Claim{Revision: 5, Index: 5}, nil)
}
func (q quickRanges) ConfirmAllLocal(items []*pontoonpb.ConfirmItem, _ bool, done func(int, rangegroup.Claim, error)) {
	for i := range items {
		done(i, rangegroup.Claim{Revision: 5, Index: 5}, nil)
	}
}
func (q quickRanges) LocalClaim(ids.RangeID) (rangegroup.Claim, bool) {
	return rangegroup.Claim{Revision: 1 << 40, Index: 5, At: time.Now()}, true
}
func (q quickRanges) WaitApplied(context.Context, ids.RangeID, uint64) error             { return nil }
func (q quickRanges) ReadTogether(_ []rangegroup.LogPosition, f func(rangegroup.Reader)) { f(q) }
func (q quickRanges) Read(context.Context, ids.RangeID, ids.Span, ids.Revision, eval.Query) (eval.Part, error) {
	return eval.Part{KVs: []*mvccpb.KeyValue{{}}, Count: 1}, nil
}

func benchServices(b *testing.B) *Services {
	splits := make([]string, 200)
	for i := range splits {
		splits[i] = fmt.Sprintf("key%04d", i)
	}
	c := newFakeCluster(b, 1, splits...)
	b.Cleanup(c.close)
	ranges := quickRanges{c.nodes[1]}
	client, err := router.New(router.Config{Node: 1, Caller: clienttest.Anonymous}, router.Deps{
		Ranges: ranges, Sender: c.nodes[1], Directory: c, Sequencer: c.nodes[1].Sequencer(), Memory: c.nodes[1].Memory,
	})
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { client.Close() })
	deps := c.nodes[1].deps
	deps.Client = client
	deps.Ranges = ranges
	svc, err := New(Config{ClusterID: 77, Node: 1}, deps)
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { svc.Close() })
	return svc
}

func BenchmarkPut(b *testing.B) {
	kv, req := benchServices(b).KV(), put("key0100abc", string(make([]byte, 256)))
	b.ReportAllocs()
	for b.Loop() {
		if _, err := kv.Put(context.Background(), req); err != nil {
			b.Fatal(err)
		}
	}
}

func BenchmarkGet(b *testing.B) {
	for _, serializable := range []bool{false, true} {
		b.Run(fmt.Sprintf("serializable=%v", serializable), func(b *testing.B) {
			kv := benchServices(b).KV()
			req := &pb.RangeRequest{Key: []byte("key0100abc"), Serializable: serializable}
			b.ReportAllocs()
			b.RunParallel(func(p *testing.PB) {
				for p.Next() {
					if _, err := kv.Range(context.Background(), req); err != nil {
						b.Fatal(err)
					}
				}
			})
		})
	}
}

// BenchmarkServer measures a put and a get through gRPC, over a connection in memory. It shows what a server
// does for each request around the handler.
func BenchmarkServer(b *testing.B) {
	svc := benchServices(b)
	s, err := NewServer(serving(ServerConfig{}), svc)
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = s.Close() })
	for name, call := range map[string]func(pb.KVClient) error{
		"put": func(kv pb.KVClient) error {
			_, err := kv.Put(context.Background(), put("key0100abc", string(make([]byte, 256))))
			return err
		},
		"get": func(kv pb.KVClient) error {
			_, err := kv.Range(context.Background(), &pb.RangeRequest{Key: []byte("key0100abc")})
			return err
		},
	} {
		b.Run(name, func(b *testing.B) {
			kv := pb.NewKVClient(s.loop.Conn)
			b.ReportAllocs()
			b.RunParallel(func(p *testing.PB) {
				for p.Next() {
					if err := call(kv); err != nil {
						b.Fatal(err)
					}
				}
			})
		})
	}
}

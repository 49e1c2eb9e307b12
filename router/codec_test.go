package router

import (
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

func BenchmarkEncodeCall(b *testing.B) {
	d := &ids.Descriptor{ID: 7, Generation: 3}
	req := &pb.PutRequest{Key: []byte("key0100abc"), Value: make([]byte, 256)}
	b.ReportAllocs()
	for b.Loop() {
		if _, err := encodeCall(d, 1, req, callPart{}); err != nil {
			b.Fatal(err)
		}
	}
}

package node

import (
	"context"
	"fmt"
	"net/url"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// BenchmarkKeys lists a directory with a million keys, and the one above it. The first page has to come
// within a second.
func BenchmarkKeys(b *testing.B) {
	n := startAlone(b)
	const keys, perTxn = 1_000_000, 100
	begun := time.Now()
	var wg sync.WaitGroup
	for w := range 32 {
		wg.Go(func() {
			for first := w * perTxn; first < keys; first += 32 * perTxn {
				txn := &pb.TxnRequest{}
				for i := range perTxn {
					key := fmt.Appendf(nil, "/registry/pods/default/pod-%07d", first+i)
					put := &pb.PutRequest{Key: key, Value: make([]byte, 100)}
					op := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}}
					txn.Success = append(txn.Success, op)
				}
				if _, err := n.KV().Txn(context.Background(), txn); err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	wg.Wait()
	b.Logf("%d keys were put in %v", keys, time.Since(begun))
	for _, prefix := range []string{"/registry/", "/registry/pods/default/"} {
		b.Run(prefix, func(b *testing.B) {
			for b.Loop() {
				begun := time.Now()
				req := &pontoonpb.KeysRequest{Prefix: []byte(prefix)}
				resp, err := n.frontend.services.Admin().Keys(context.Background(), req)
				if err != nil || len(resp.Children) == 0 {
					b.Fatalf("%v, %v", resp, err)
				}
				if d := time.Since(begun); d > time.Second {
					b.Errorf("the first page took %v", d)
				}
			}
		})
	}
}

// startAlone starts a cluster of one node on the machine's disk.
func startAlone(b *testing.B) *Node {
	net := simnet.New(simnet.Options{LivenessTimeout: time.Second})
	c := Default()
	c.DataDir, c.Name, c.Headless = b.TempDir(), "n1", true
	peer, err := url.Parse("http://10.0.0.1:2380")
	if err != nil {
		b.Fatal(err)
	}
	c.AdvertisePeerURLs = []url.URL{*peer}
	c.InitialCluster = []Member{{Name: c.Name, PeerURLs: []string{peer.String()}}}
	c.Transport = func(p TransportParams) (PeerTransport, error) {
		return net.Join(p.Self, p.Incarnation, simnet.WithDisk(p.DiskID)), nil
	}
	n, err := New(c)
	if err != nil {
		b.Fatal(err)
	}
	if err := n.Start(context.Background()); err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() {
		if err := n.Close(); err != nil {
			b.Error(err)
		}
		net.Close()
	})
	<-n.Ready()
	return n
}

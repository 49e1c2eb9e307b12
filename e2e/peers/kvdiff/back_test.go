package kvdiff

import (
	"context"
	"flag"
	"fmt"
	"path/filepath"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	etcdimport "github.com/pontoon-kv/pontoon/backup/restore"
	"github.com/pontoon-kv/pontoon/e2e/peers/embedded"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
)

var backOpsFlag = flag.Int("kvdiff.back.ops", 3000, "number of requests to etcd in TestThereAndBack")

// TestThereAndBack takes the history of an etcd to a cluster and back: a snapshot of etcd is imported, the cluster is
// saved while clients write to it, and etcd's own tool restores that file. At each station every key has the same versions
// at every revision, and the leases and the hash are the same.
func TestThereAndBack(t *testing.T) {
	t.Parallel()
	seed := *seedFlag
	if seed == 0 {
		seed = longtest.NextSeed(t)
	}
	t.Logf("-kvdiff.seed=%d", seed)
	r := newRun(t, seed)
	r.options.nodes = 3
	for range *backOpsFlag {
		r.askEtcd(r.request())
	}
	r.askEtcd(&pb.PutRequest{Key: []byte("last")})
	end := r.gen.Revision
	lap := time.Now()
	said := func(what string) {
		t.Logf("%s after %v", what, time.Since(lap).Round(time.Millisecond))
		lap = time.Now()
	}
	first := filepath.Join(t.TempDir(), "etcd.db")
	saveSnapshot(t, r.etcd.Services, first)
	r.options.disks = importOn(t, r.options, first, etcdimport.EtcdOptions{})
	r.start()
	said("imported on three nodes")
	r.same("the cluster", r.etcd.Services, r.nodes[0], end)

	// Save under load.
	ctx, cancel := context.WithCancel(t.Context())
	var writers sync.WaitGroup
	written := make([]int, 4)
	for i := range written {
		writers.Go(func() {
			for ; ctx.Err() == nil; written[i]++ {
				req := &pb.PutRequest{Key: fmt.Appendf(nil, "load/%d/%d", i, written[i]%1000), Value: []byte("value")}
				if _, err := r.nodes[i%len(r.nodes)].Put(t.Context(), req); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	second := filepath.Join(t.TempDir(), "pontoon.db")
	saveSnapshot(t, r.nodes[2], second)
	cancel()
	writers.Wait()
	said(fmt.Sprintf("saved beside %d puts", written[0]+written[1]+written[2]+written[3]))
	restored := restore(t, second)
	back := embedded.ServicesOf(restored)
	resp, err := back.Range(t.Context(), &pb.RangeRequest{Key: []byte("last")})
	if err != nil {
		t.Fatal(err)
	}
	said("restored")
	r.same("the restored etcd", r.nodes[1], back, resp.Header.Revision)
	r.same("the restored etcd and the first one", r.etcd.Services, back, end)
	said("compared")
}

// same compares all keys of two stores at up to a thousand revisions since the last compaction, their hashes at the last
// one, and their leases.
func (r *run) same(what string, a, b embedded.Services, last int64) {
	r.t.Helper()
	from := max(1, r.compacted)
	for rev := from; rev <= last; rev += max(1, (last-from)/1000) {
		r.equal(what, a, b, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, Revision: rev})
	}
	if last != r.compacted {
		r.equal(what, a, b, &pb.HashKVRequest{Revision: last})
	}
	r.equal(what, a, b, &pb.LeaseLeasesRequest{})
}

// equal compares the answers of two stores without their headers, because one may have had more requests.
func (r *run) equal(what string, a, b embedded.Services, req proto.Message) {
	r.t.Helper()
	ctx, cancel := context.WithTimeout(r.t.Context(), patience)
	defer cancel()
	want, err := embedded.Do(ctx, a, req)
	if err != nil {
		r.t.Fatalf("seed %d: %s: %v", r.seed, what, err)
	}
	got, err := embedded.Do(ctx, b, req)
	if err != nil {
		r.t.Fatalf("seed %d: %s: %v", r.seed, what, err)
	}
	for _, m := range []proto.Message{want, got} {
		if h := m.(interface{ GetHeader() *pb.ResponseHeader }).GetHeader(); h != nil {
			h.Revision = 0
		}
	}
	if !proto.Equal(want, got) {
		r.t.Fatalf("seed %d: %s differs in %T:\n%s\nwant\n%s", r.seed, what, req, format(got), format(want))
	}
}

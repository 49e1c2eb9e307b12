package api

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/router/clienttest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

func TestPutFromEveryNode(t *testing.T) {
	bubble(t, 5, []string{"g", "p"}, func(c *fakeCluster) {
		rev := int64(1)
		for _, key := range []string{"a", "h", "q"} {
			for id := ids.NodeID(1); id <= 5; id++ {
				resp, err := c.nodes[id].services.KV().Put(context.Background(), put(key, fmt.Sprint(id)))
				if err != nil {
					t.Fatal(err)
				}
				rev++
				h := resp.Header
				if h.Revision != rev || h.ClusterId != 77 || h.MemberId != uint64(id) || h.RaftTerm != 6 {
					t.Fatalf("header %v, want revision %d of member %v", h, rev, id)
				}
				got := c.nodes[id].get(t, get(key))
				if len(got.Kvs) != 1 || string(got.Kvs[0].Value) != fmt.Sprint(id) || got.Header.Revision != rev {
					t.Fatalf("node %v reads %v", id, got)
				}
			}
		}
	})
}

// TestOverload: requests in flight hold memory, and others are rejected until they have released it.
func TestOverload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, 1)
		defer c.close()
		n, held := c.nodes[1], &clienttest.Held{}
		n.OnSubmit = held.Add
		n.deps.Memory = budget.New(32 * mib)
		svc := n.open(t, Config{})
		large := put("k", string(make([]byte, mib)))
		// This leaves room for one large write, and for nothing else.
		others := n.deps.Memory.Hold(budget.Writes, budget.Flow{}, 28*mib-2*requestBytes-writeCopies*mib)
		first := make(chan error, 1)
		go func() {
			_, err := svc.KV().Put(context.Background(), large)
			first <- err
		}()
		synctest.Wait()
		if _, err := svc.KV().Put(context.Background(), large); !errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests) {
			t.Errorf("a second write: %v", err)
		}
		for _, done := range held.Take() {
			done(&pb.PutResponse{}, nil)
		}
		if err := <-first; err != nil {
			t.Error(err)
		}
		others.Done()
		if usage, _ := n.deps.Memory.Usage(); usage[budget.Writes].Granted != 0 {
			t.Errorf("writes hold %d bytes at the end", usage[budget.Writes].Granted)
		}
	})
}

func TestHeadersNeverFall(t *testing.T) {
	bubble(t, 3, nil, func(c *fakeCluster) {
		n := c.nodes[2]
		rev := n.put(t, "k", "v")
		list, err := n.services.Cluster().MemberList(context.Background(), &pb.MemberListRequest{})
		if err != nil || list.Header.Revision != 0 || len(list.Members) != 1 { // etcd tells no revision here
			t.Errorf("member list after revision %d: %v, %v", rev, list, err)
		}
		st, err := n.services.Maintenance().Status(context.Background(), &pb.StatusRequest{})
		if err != nil || st.Header.Revision < rev || st.Leader != 1 || st.DbSize != 1000 || st.DbSizeInUse != 900 || st.RaftTerm != 6 {
			t.Errorf("status after revision %d: %v, %v", rev, st, err)
		}
		// A read of a past revision reports the current revision in its header.
		n.put(t, "k", "w")
		old := n.get(t, &pb.RangeRequest{Key: []byte("k"), Revision: rev})
		if old.Header.Revision != rev+1 || string(old.Kvs[0].Value) != "v" {
			t.Errorf("read at %d: %v", rev, old)
		}
		cr, err := n.services.KV().Compact(context.Background(), &pb.CompactionRequest{Revision: rev + 1})
		if err != nil || cr.Header.Revision != rev+1 {
			t.Errorf("compact: %v, %v", cr, err)
		}
		_, err = n.services.KV().Range(context.Background(), &pb.RangeRequest{Key: []byte("k"), Revision: rev})
		if !errors.Is(err, rpctypes.ErrGRPCCompacted) {
			t.Errorf("read below the floor: %v", err)
		}
		_, err = n.services.KV().Range(context.Background(), &pb.RangeRequest{Key: []byte("k"), Revision: rev + 2})
		if !errors.Is(err, rpctypes.ErrGRPCFutureRev) {
			t.Errorf("read of the future: %v", err)
		}
	})
}

package api

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"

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

func TestOverload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, 1)
		defer c.close()
		held := &clienttest.Held{}
		c.nodes[1].OnSubmit = held.Add
		svc := c.nodes[1].open(t, Config{InFlightMax: 2, InFlightBytes: 100})
		first := make(chan error, 1)
		go func() {
			_, err := svc.KV().Put(context.Background(), put("k", "v"))
			first <- err
		}()
		synctest.Wait()
		if _, err := svc.KV().Put(context.Background(), put("k", string(make([]byte, 100)))); !errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests) {
			t.Errorf("too many bytes: %v", err)
		}
		go func() {
			_, err := svc.KV().Put(context.Background(), put("k", "v"))
			first <- err
		}()
		synctest.Wait()
		if _, err := svc.KV().Range(context.Background(), get("k")); !errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests) {
			t.Errorf("too many requests: %v", err)
		}
		for _, done := range held.Take() {
			done(&pb.PutResponse{}, nil)
		}
		for range 2 {
			if err := <-first; err != nil {
				t.Error(err)
			}
		}
		if n, b := svc.inFlight.requests.Load(), svc.inFlight.bytes.Load(); n != 0 || b != 0 {
			t.Errorf("%d requests with %d bytes count as in flight at the end", n, b)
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

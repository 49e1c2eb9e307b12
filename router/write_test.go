package router_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/router/clienttest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

func put(key, value string) *pb.PutRequest {
	return &pb.PutRequest{Key: []byte(key), Value: []byte(value)}
}

func get(key string) *pb.RangeRequest { return &pb.RangeRequest{Key: []byte(key)} }

// tryPut puts a key, and returns the error that a client gets.
func tryPut(ctx context.Context, n *clienttest.Node, key, value string) (*pb.PutResponse, error) {
	m := router.PutMutation(put(key, value))
	resp, err := n.Client.Write(ctx, &m)
	if err != nil {
		return nil, err
	}
	return resp.(*pb.PutResponse), nil
}

func TestLeaderMoves(t *testing.T) {
	clienttest.Run(t, 3, nil, func(c *clienttest.Cluster) {
		n := c.Nodes[2]
		n.Put(t, "k", "1")
		c.Lead(ids.FirstUserRange, 3)
		calls := n.Calls(router.CallRange)
		began := time.Now()
		n.Put(t, "k", "2") // 1 says that it is 3
		if got := n.Calls(router.CallRange) - calls; got != 2 || time.Since(began) > 0 {
			t.Errorf("%d calls in %v, want the old leader and, at once, the new one", got, time.Since(began))
		}
		c.Lead(ids.FirstUserRange, 0)
		time.AfterFunc(900*time.Millisecond, func() { c.Lead(ids.FirstUserRange, 2) })
		n.Put(t, "k", "3") // there is no leader for a while
		if took := time.Since(began); took > 1100*time.Millisecond {
			t.Errorf("found the new leader after %v", took)
		}
		if v := c.Current(); v != 4 {
			t.Errorf("revision %d after three puts", v)
		}
	})
}

// This table has the errors after which a mutation is sent again, and the client's error after the others.
// `sends` is how often the router sends it.
func TestMutationErrors(t *testing.T) {
	const r = ids.FirstUserRange
	for _, tc := range []struct {
		name    string
		err     error // from the leader's node, once or always
		always  bool
		remote  bool // the error is one of the connection
		deliver bool // … although the request arrived
		want    error
		sends   int // 0: many
		effects ids.Revision
	}{
		{name: "not appended", err: &ids.NotAppendedError{Range: r}, sends: 2, effects: 1},
		{name: "unavailable", err: &ids.UnavailableError{Range: r}, sends: 2, effects: 1},
		{name: "not leader, no hint", err: &ids.NotLeaderError{Range: r}, sends: 2, effects: 1},
		{name: "not sent", err: fmt.Errorf("queue is full: %w", clienttest.ErrNotSent), remote: true,
			sends: 2, effects: 1},
		{name: "never available", err: &ids.UnavailableError{Range: r}, always: true,
			want: rpctypes.ErrGRPCTimeout},
		{name: "never sent", err: clienttest.ErrNotSent, always: true, remote: true,
			want: rpctypes.ErrGRPCTimeoutDueToConnectionLost},
		{name: "no leader ever", err: &ids.NotLeaderError{Range: r}, always: true,
			want: rpctypes.ErrGRPCTimeoutDueToLeaderFail},
		{name: "ambiguous", err: &ids.AmbiguousError{Range: r}, sends: 1,
			want: rpctypes.ErrGRPCTimeoutDueToLeaderFail},
		{name: "lost before", err: clienttest.ErrLost, remote: true, sends: 1,
			want: rpctypes.ErrGRPCTimeoutDueToConnectionLost},
		{name: "lost after", err: clienttest.ErrLost, remote: true, deliver: true, sends: 1, effects: 1,
			want: rpctypes.ErrGRPCTimeoutDueToConnectionLost},
		{name: "etcd's own", err: rpctypes.ErrGRPCLeaseNotFound, sends: 1,
			want: rpctypes.ErrGRPCLeaseNotFound},
		{name: "a text that makes clients repeat",
			err:   status.Error(codes.Unavailable, "there is no connection available"),
			sends: 1, want: rpctypes.ErrGRPCTimeoutDueToConnectionLost},
		{name: "the other one", err: status.Error(codes.Unavailable, "x: there is no address available"),
			sends: 1, want: rpctypes.ErrGRPCTimeoutDueToConnectionLost},
	} {
		t.Run(tc.name, func(t *testing.T) {
			clienttest.Run(t, 3, nil, func(c *clienttest.Cluster) {
				n, sends := c.Nodes[2], 0
				if tc.remote {
					n.OnCall = func(ids.NodeID, router.CallKind, []byte) (error, bool) {
						if sends++; tc.always || sends == 1 {
							return tc.err, tc.deliver
						}
						return nil, true
					}
				} else {
					for _, o := range c.Nodes {
						o.OnWrite = func(rangegroup.Request) error {
							if sends++; tc.always || sends == 1 {
								return tc.err
							}
							return nil
						}
					}
				}
				began := time.Now()
				_, err := tryPut(context.Background(), n, "k", "v")
				if !errors.Is(err, tc.want) {
					t.Errorf("error %v, want %v", err, tc.want)
				}
				if tc.sends > 0 && sends != tc.sends || tc.sends == 0 && sends < 10 {
					t.Errorf("sent %d times, want %d", sends, tc.sends)
				}
				if got := c.Current() - 1; got != tc.effects {
					t.Errorf("it had effect %d times, want %d", got, tc.effects)
				}
				if took := time.Since(began); tc.always &&
					(took < 7*time.Second || took > 7200*time.Millisecond) {
					t.Errorf("gave up after %v, want 5 s and two election timeouts", took)
				}
			})
		})
	}
}

// A mutation without an answer is not sent again. If its answer comes late, no other request gets it.
func TestMutationWithoutAnswer(t *testing.T) {
	clienttest.Run(t, 1, nil, func(c *clienttest.Cluster) {
		n, held := c.Nodes[1], &clienttest.Held{}
		n.OnSubmit = held.Add
		ctx, cancel := context.WithCancel(context.Background())
		time.AfterFunc(time.Second, cancel)
		if _, err := tryPut(ctx, n, "k", "1"); !errors.Is(err, rpctypes.ErrGRPCCanceled) {
			t.Errorf("cancelled: %v", err)
		}
		if _, err := tryPut(context.Background(), n, "k", "2"); !errors.Is(err, rpctypes.ErrGRPCTimeout) {
			t.Errorf("not answered: %v", err)
		}
		old := held.Take()
		if len(old) != 2 {
			t.Fatalf("sent %d times, want twice", len(old))
		}
		time.AfterFunc(time.Second, func() {
			for _, done := range old { // late answers arrive while another request waits
				done(&pb.PutResponse{Header: &pb.ResponseHeader{Revision: 1000}}, nil)
			}
			held.Take()[0](&pb.PutResponse{Header: &pb.ResponseHeader{Revision: 5}}, nil)
		})
		resp, err := tryPut(context.Background(), n, "k", "3")
		if err != nil || resp.Header.Revision != 5 {
			t.Errorf("got %v, %v; want the answer to this request", resp, err)
		}
	})
}

func TestSplitIsLearnt(t *testing.T) {
	clienttest.Run(t, 3, nil, func(c *clienttest.Cluster) {
		n := c.Nodes[2]
		n.Put(t, "a", "1")
		n.Put(t, "z", "1")
		c.Split("m")
		n.Put(t, "z", "2")
		n.Put(t, "a", "2")
		resp := n.Get(t, &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte{0}})
		if resp.Count != 2 || string(resp.Kvs[0].Value)+string(resp.Kvs[1].Value) != "22" {
			t.Errorf("read over the split: %v", resp)
		}
		if d, err := n.Client.RangeOf(context.Background(), ids.UserKey([]byte("z"))); err != nil ||
			d.Generation != 2 {
			t.Errorf("range of z: %v, %v", d, err)
		}
	})
}

func TestSeveralRanges(t *testing.T) {
	clienttest.Run(t, 3, []string{"m"}, func(c *clienttest.Cluster) {
		n := c.Nodes[1]
		within := &pb.TxnRequest{Success: []*pb.RequestOp{opPut("a"), opPut("b")}}
		if _, err := n.Txn(context.Background(), within); err != nil {
			t.Errorf("txn within a range: %v", err)
		}
		over := &pb.TxnRequest{Success: []*pb.RequestOp{opPut("a"), opPut("z")}}
		if _, err := n.Txn(context.Background(), over); status.Code(err) != codes.Unimplemented {
			t.Errorf("txn over ranges: %v", err)
		}
		del := &pb.DeleteRangeRequest{Key: []byte("a"), RangeEnd: []byte("z")}
		if _, err := n.Delete(context.Background(), del); status.Code(err) != codes.Unimplemented {
			t.Errorf("delete over ranges: %v", err)
		}
		if resp, err := n.Txn(context.Background(), &pb.TxnRequest{}); err != nil || !resp.Succeeded {
			t.Errorf("empty txn: %v, %v", resp, err)
		}
		if c.Current() != 2 {
			t.Errorf("revision %d, want that of the one txn", c.Current())
		}
		tx := &fakeTxner{}
		n.Txner = tx
		if resp, err := n.Txn(context.Background(), over); err != nil || resp.Header.Revision != 9 {
			t.Errorf("through the Txner: %v, %v", resp, err)
		}
		if string(tx.anchor) != string(ids.UserKey([]byte("a"))) {
			t.Errorf("anchor %q", tx.anchor)
		}
	})
}

type fakeTxner struct{ anchor []byte }

func (f *fakeTxner) Execute(_ context.Context, _ proto.Message, s eval.Spans) (proto.Message, error) {
	f.anchor = s.Anchor
	return &pb.TxnResponse{Header: &pb.ResponseHeader{Revision: 9}}, nil
}

func opPut(key string) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put(key, "v")}}
}

// allKeys returns the keys of a stream's chunks.
func allKeys(chunks []*pb.RangeResponse) (kvs []*mvccpb.KeyValue) {
	for _, chunk := range chunks {
		kvs = append(kvs, chunk.Kvs...)
	}
	return kvs
}

package router_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/router/clienttest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

func prepare(keys ...string) *pontoonpb.PrepareRequest {
	r := &pontoonpb.PrepareRequest{}
	for _, k := range keys {
		u := ids.UserKey([]byte(k))
		r.Locks = append(r.Locks,
			&pontoonpb.TxnLock{Span: wire.SpanToProto(ids.Span{Start: u, End: ids.Next(u)})})
	}
	return r
}

// This table has the errors after which a step is sent again, and the caller's error after the others. With
// `again`, a step is repeated even if it may have had an effect.
func TestStepErrors(t *testing.T) {
	const r = ids.FirstUserRange
	ambiguous := func(err error) bool { return errors.As(err, new(*ids.AmbiguousError)) }
	ok := func(err error) bool { return err == nil }
	for _, tc := range []struct {
		name   string
		err    error // once
		remote bool  // it is an error of the connection
		// The expected error, and how often the step is sent, without and with `again`.
		once       func(error) bool
		onceSends  int
		again      func(error) bool
		againSends int
	}{
		{"not leader", &ids.NotLeaderError{Range: r, Leader: 1}, false, ok, 2, ok, 2},
		{"not appended", &ids.NotAppendedError{Range: r}, false, ok, 2, ok, 2},
		{"unavailable", &ids.UnavailableError{Range: r}, false, ok, 2, ok, 2},
		{"no such range here", &ids.WrongRangeError{Range: r}, false, ok, 2, ok, 2},
		{"not sent", fmt.Errorf("full: %w", clienttest.ErrNotSent), true, ok, 2, ok, 2},
		{"lost", clienttest.ErrLost, true, ambiguous, 1, ok, 2},
		{"ambiguous", &ids.AmbiguousError{Range: r, Reason: "x"}, false, ambiguous, 1, ok, 2},
		{"a status", rpctypes.ErrGRPCNoSpace, false,
			func(err error) bool { return errors.Is(err, rpctypes.ErrGRPCNoSpace) }, 1,
			func(err error) bool { return errors.Is(err, rpctypes.ErrGRPCNoSpace) }, 1},
	} {
		for _, again := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, again=%v", tc.name, again), func(t *testing.T) {
				clienttest.Run(t, 3, nil, func(c *clienttest.Cluster) {
					n, sends := c.Nodes[2], 0
					if tc.remote {
						n.OnCall = func(ids.NodeID, router.CallKind, []byte) (error, bool) {
							if sends++; sends == 1 {
								return tc.err, true
							}
							return nil, true
						}
					} else {
						c.Nodes[1].OnWrite = func(rangegroup.Request) error {
							if sends++; sends == 1 {
								return tc.err
							}
							return nil
						}
					}
					reply := &pontoonpb.PrepareReply{Reason: "what was here before"}
					err := n.Client.Step(context.Background(), ids.UserKey([]byte("k")),
						pontoonpb.RangeCall_PREPARE, prepare("k"), reply, again)
					want, wantSends := tc.once, tc.onceSends
					if again {
						want, wantSends = tc.again, tc.againSends
					}
					if !want(err) || sends != wantSends {
						t.Errorf("%v after %d sends, want %d", err, sends, wantSends)
					}
					if err == nil &&
						(reply.Token != 7 || reply.Reason != "" || reply.Observations[0].Count != 3) {
						t.Errorf("reply %v", reply)
					}
				})
			})
		}
	}
}

// If the leader is on the same node, the step's reply is taken over without a copy on the wire.
func TestStepHere(t *testing.T) {
	clienttest.Run(t, 1, nil, func(c *clienttest.Cluster) {
		reply := &pontoonpb.PrepareReply{Reason: "x"}
		err := c.Nodes[1].Client.Step(context.Background(), ids.UserKey([]byte("k")),
			pontoonpb.RangeCall_PREPARE, prepare("k"), reply, false)
		if err != nil || reply.Token != 7 || reply.Reason != "" || len(reply.Observations) != 1 {
			t.Errorf("%v, %v", reply, err)
		}
		err = c.Nodes[1].Client.Step(context.Background(), ids.UserKey([]byte("k")),
			pontoonpb.RangeCall_PREPARE, prepare("k"), &pontoonpb.CommitReply{}, false)
		if !errors.As(err, new(*ids.AmbiguousError)) {
			t.Errorf("a reply of another kind: %v", err)
		}
	})
}

// After a split, a range refuses keys that are no longer its own. The caller locates the ranges again.
func TestStepAfterSplit(t *testing.T) {
	clienttest.Run(t, 3, nil, func(c *clienttest.Cluster) {
		net, key := c.Nodes[2].Client, ids.UserKey([]byte("a"))
		all := ids.UserSpan([]byte("a"), []byte{0})
		ds, err := net.Locate(context.Background(), all)
		if err != nil || len(ds) != 1 {
			t.Fatalf("%v, %v", ds, err)
		}
		c.Split("m")
		step := func(keys ...string) error {
			return net.Step(context.Background(), key, pontoonpb.RangeCall_PREPARE, prepare(keys...),
				&pontoonpb.PrepareReply{}, false)
		}
		for range 2 { // the second time the step is not even sent
			if err := step("a", "z"); !errors.As(err, new(*ids.WrongRangeError)) {
				t.Errorf("over the split: %v", err)
			}
		}
		if ds, err = net.Locate(context.Background(), all); err != nil || len(ds) != 2 {
			t.Errorf("%v, %v", ds, err)
		}
		if err := step("a", "b"); err != nil {
			t.Errorf("on one side of it: %v", err)
		}
		c.Split("c")
		if err := step("a", "b"); err != nil {
			t.Errorf("of a range that was cut elsewhere: %v", err)
		}
		// If a range refuses a key although every node considers it the owner, the refusal counts.
		d := c.Range(ids.FirstUserRange)
		for _, n := range c.Nodes {
			n.OnWrite = func(rangegroup.Request) error {
				return &ids.WrongRangeError{Range: d.ID, Descriptors: []*ids.Descriptor{d}}
			}
		}
		if err := step("a"); !errors.As(err, new(*ids.WrongRangeError)) {
			t.Errorf("refused for good: %v", err)
		}
	})
}

// A step has timed out: either it was never sent, or its outcome is unknown.
func TestStepTimesOut(t *testing.T) {
	for _, again := range []bool{false, true} {
		clienttest.Run(t, 3, nil, func(c *clienttest.Cluster) {
			n := c.Nodes[2]
			step := func() error {
				ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
				defer cancel()
				return n.Client.Step(ctx, ids.UserKey([]byte("k")), pontoonpb.RangeCall_COMMIT,
					&pontoonpb.CommitRequest{Anchor: ids.UserKey([]byte("k"))}, &pontoonpb.CommitReply{},
					again)
			}
			n.OnCall = clienttest.Unreachable
			if err := step(); !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("never sent: %v", err)
			}
			n.OnCall = nil
			held := &clienttest.Held{}
			n.OnSubmit = held.Add
			c.Lead(ids.FirstUserRange, 2)
			client := n.Client
			client.HandleError(&ids.NotLeaderError{Leader: 2}, client.RouteOf(c.Range(ids.FirstUserRange)), 1)
			if err := step(); !errors.As(err, new(*ids.AmbiguousError)) {
				t.Errorf("never answered: %v", err)
			}
			if sends := len(held.Take()); !again && sends != 1 || again && sends != 2 {
				t.Errorf("again=%v: sent %d times", again, sends)
			}
		})
	}
}

func TestTxnNetOther(t *testing.T) {
	clienttest.Run(t, 5, []string{"g"}, func(c *clienttest.Cluster) {
		n := c.Nodes[4]
		n.Put(t, "a", "1")
		rev := n.Put(t, "a", "2")
		net := n.Client
		resp, err := net.Range(context.Background(), &pb.RangeRequest{Key: []byte("a"), Revision: rev - 1})
		if err != nil || string(resp.Kvs[0].Value) != "1" {
			t.Errorf("%v, %v", resp, err)
		}
		if current, _, err := net.Confirm(context.Background()); err != nil || int64(current) != rev {
			t.Errorf("current %d, %v", current, err)
		}
		if !net.Alive(4) || !net.Alive(1) || net.Alive(9) {
			t.Error("who is alive")
		}
		reply, err := net.NodeCall(context.Background(), 2,
			&pontoonpb.TxnNodeCall{Asked: []*pontoonpb.Attempt{{Node: 2}, {Node: 3}}})
		if err != nil || fmt.Sprint(reply.Active) != "[true false]" {
			t.Errorf("%v, %v", reply, err)
		}
	})
}

// These are the errors that the client of a transaction gets.
func TestTxnErrors(t *testing.T) {
	for _, tc := range []struct{ err, want error }{
		{&ids.AmbiguousError{Reason: "x"}, rpctypes.ErrGRPCTimeoutDueToLeaderFail},
		{&ids.UnavailableError{Reason: "x"}, rpctypes.ErrGRPCTimeout},
		{context.DeadlineExceeded, rpctypes.ErrGRPCTimeout},
		{rpctypes.ErrGRPCKeyNotFound, rpctypes.ErrGRPCKeyNotFound},
		{errors.New("there is no connection available"), rpctypes.ErrGRPCTimeoutDueToConnectionLost},
	} {
		clienttest.Run(t, 3, []string{"m"}, func(c *clienttest.Cluster) {
			n := c.Nodes[1]
			n.Txner = failingTxner{tc.err}
			_, err := n.Txn(context.Background(),
				&pb.TxnRequest{Success: []*pb.RequestOp{opPut("a"), opPut("z")}})
			if !errors.Is(err, tc.want) {
				t.Errorf("%v becomes %v, want %v", tc.err, err, tc.want)
			}
			_, err = n.Delete(context.Background(),
				&pb.DeleteRangeRequest{Key: []byte("a"), RangeEnd: []byte("z")})
			if !errors.Is(err, tc.want) {
				t.Errorf("of a delete, %v becomes %v, want %v", tc.err, err, tc.want)
			}
		})
	}
}

type failingTxner struct{ err error }

func (f failingTxner) Execute(context.Context, proto.Message, eval.Spans) (proto.Message, error) {
	return nil, f.err
}

package txn

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/revision/decider"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

// fenceAt is the auth fence that the anchors of a world report with a revision.
func fenceAt(revision int64) uint64 { return uint64(revision) + 1000 }

func committedAt(revision int64) *pontoonpb.CommitReply {
	return &pontoonpb.CommitReply{Outcome: pontoonpb.Outcome_OUTCOME_COMMITTED, Revision: revision, AuthFence: fenceAt(revision)}
}

// TestPlacementOutcomeHasAuthFence complements the worlds, in which only ranges decide.
func TestPlacementOutcomeHasAuthFence(t *testing.T) {
	s := &Service{cfg: Config{Decide: func(context.Context, *pontoonpb.DecideCall) (*pontoonpb.DecideReply, error) {
		return &pontoonpb.DecideReply{Outcome: pontoonpb.Outcome_OUTCOME_COMMITTED, AuthFence: 7}, nil
	}}}
	var committed pontoonpb.CommitReply
	var queried pontoonpb.QueryReply
	err := errors.Join(
		s.stepAnchor(t.Context(), decider.Anchor, pontoonpb.RangeCall_COMMIT, &pontoonpb.CommitRequest{}, &committed),
		s.stepAnchor(t.Context(), decider.Anchor, pontoonpb.RangeCall_QUERY, &pontoonpb.QueryRequest{}, &queried),
	)
	if err != nil || committed.AuthFence != 7 || queried.AuthFence != 7 {
		t.Errorf("got the fences %d and %d, and %v", committed.AuthFence, queried.AuthFence, err)
	}
}

// losesCommit loses the first Commit or its reply, and rejects all later ones as no longer permitted.
type losesCommit struct {
	Net
	delivered, lost bool
}

func (n *losesCommit) Step(
	ctx context.Context, key []byte, kind pontoonpb.RangeCall_Kind, req, reply proto.Message, retry bool,
) error {
	switch {
	case kind != pontoonpb.RangeCall_COMMIT:
		return n.Net.Step(ctx, key, kind, req, reply, retry)
	case n.lost:
		return &auth.RefusedError{Refusal: rpctypes.ErrGRPCPermissionDenied}
	case n.delivered:
		_ = n.Net.Step(ctx, key, kind, req, &pontoonpb.CommitReply{}, retry)
	}
	n.lost = true
	return &ids.AmbiguousError{Reason: "connection lost"}
}

func putsAZ() *pb.TxnRequest {
	r := &pb.TxnRequest{}
	for _, key := range []string{"a", "z"} {
		put := &pb.PutRequest{Key: []byte(key), PrevKv: true}
		r.Success = append(r.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
	}
	return r
}

func (w *world) events() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.history)
}

// TestPermissionLostWithCommit: the rejection of a repeated Commit says nothing about the first one.
func TestPermissionLostWithCommit(t *testing.T) {
	for _, delivered := range []bool{true, false} {
		quiet(t, nil, func(t *testing.T, w *world) {
			s := w.nodes[1].svc
			s.net = &losesCommit{Net: s.net, delivered: delivered}
			_, err := execute(t.Context(), w, 1, putsAZ())
			if delivered && err != nil || !delivered && !errors.Is(err, rpctypes.ErrGRPCPermissionDenied) {
				t.Errorf("delivered %v: error %v", delivered, err)
			}
			time.Sleep(10 * time.Second)
			if got := w.events(); delivered && got != 2 || !delivered && got != 0 {
				t.Errorf("delivered %v: %d keys were written", delivered, got)
			}
		})
	}
}

// TestResponseTooLargeToForward: a transaction whose response cannot be delivered has no effect.
func TestResponseTooLargeToForward(t *testing.T) {
	quiet(t, nil, func(t *testing.T, w *world) {
		r := putsAZ()
		_, err := w.nodes[1].svc.ExecuteForwarded(t.Context(), r, eval.TxnSpans(r), 8)
		if time.Sleep(time.Second); !ids.Retryable(err) || w.events() != 0 {
			t.Errorf("%d keys were written; error %v", w.events(), err)
		}
	})
}

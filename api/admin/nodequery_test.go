package admin

import (
	"context"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

type panickingRanges struct{ Replicas }

func (panickingRanges) Hash(context.Context, ids.RangeID, uint64) (uint64, ids.ReplicaID, error) {
	panic("a bug in a check")
}

func TestPanicInNodeQuery(t *testing.T) {
	served := tasks.New(2)
	defer served.Close()
	s := New(Deps{Node: 1, Tasks: served, Replicas: panickingRanges{}, Logger: zap.NewNop()})
	req := &pontoonpb.NodeStatusRequest{Hash: &pontoonpb.HashQuery{}}
	payload, err := proto.Marshal(req)
	if err != nil {
		t.Fatal(err)
	}
	errs := make(chan error, 2)
	s.AskNode(t.Context(), 1, req, func(_ *pontoonpb.NodeStatusResponse, err error) { errs <- err })
	s.HandleNode(2, payload, func(_ []byte, err error) { errs <- err })
	for range 2 {
		if err := <-errs; err == nil || !strings.Contains(err.Error(), "a bug in a check") {
			t.Errorf("the answer is %v", err)
		}
	}
}

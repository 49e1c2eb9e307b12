package router

import (
	"context"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

type panickingRanges struct{ Ranges }

func (panickingRanges) Hash(context.Context, ids.RangeID, uint64) (uint64, ids.ReplicaID, error) {
	panic("a bug in a check")
}

func TestPanicInNodeQuery(t *testing.T) {
	c := newFakeCluster(t, 1)
	defer c.close()
	rt := c.nodes[1].router
	rt.ranges = panickingRanges{rt.ranges}
	req := &pontoonpb.NodeStatusRequest{Hash: &pontoonpb.HashQuery{}}
	payload, err := proto.Marshal(req)
	if err != nil {
		t.Fatal(err)
	}
	errs := make(chan error, 2)
	rt.askNode(t.Context(), rt.self, req, func(_ *pontoonpb.NodeStatusResponse, err error) { errs <- err })
	rt.HandleNode(2, payload, func(_ []byte, err error) { errs <- err })
	for range 2 {
		if err := <-errs; err == nil || !strings.Contains(err.Error(), "a bug in a check") {
			t.Errorf("the answer is %v", err)
		}
	}
}

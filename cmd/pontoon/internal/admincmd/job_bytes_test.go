package admincmd

import (
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

func TestJobShowsBytes(t *testing.T) {
	step := &pontoonpb.PlanStep{Kind: "add-learner", RangeId: 3, Node: 4, DoneBytes: 1 << 30, TotalBytes: 4 << 30}
	v := newJobView(&cli.Conn{}, &pontoonpb.JobRecord{RangeId: 3, To: 4}, &pontoonpb.PlanReply{UnderWay: []*pontoonpb.PlanStep{step}})
	if !strings.Contains(v.Now, "25% of 4") || v.DoneBytes != step.DoneBytes || v.TotalBytes != step.TotalBytes {
		t.Errorf("got %+v", v)
	}
}

package cli

import (
	"context"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// rejectsRules is a cluster of one node that rejects every preview of rules.
type rejectsRules struct {
	pontoonpb.AdminClient
	features []string
}

func (c rejectsRules) Plan(_ context.Context, q *pontoonpb.PlanQuery, _ ...grpc.CallOption) (*pontoonpb.PlanReply, error) {
	if q.Rules != nil {
		return nil, status.Error(codes.InvalidArgument, "unknown field")
	}
	node := &pontoonpb.NodeRecord{Id: 1, DiskId: 1, Features: c.features}
	return &pontoonpb.PlanReply{Nodes: []*pontoonpb.NodeStanding{{Node: node}}}, nil
}

func TestRejectionByOldLeaderNamesUpgrade(t *testing.T) {
	strict := rule.Rule{Prefix: "a", Require: []string{"zone=a"}}
	query := &pontoonpb.PlanQuery{Rules: &pontoonpb.RuleQuery{
		Suppose: []*pontoonpb.SettingRecord{{Name: strict.Setting(), Value: strict.Value()}},
	}}
	for want, features := range map[string][]string{"without --fallback": {catalog.FeatureRules}, "unknown field": catalog.Features()} {
		a := &Conn{AdminClient: rejectsRules{features: features}, Names: map[uint64]string{}, Gone: map[uint64]bool{}}
		if _, err := a.QueryPlan(t.Context(), query); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
}

package admin

import (
	"context"
	"math"

	"github.com/pontoon-kv/pontoon/api/usage"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

type usageServer struct {
	pontoonpb.UnimplementedUsageServer
	s *Service
}

// Usage returns the service that reports the load by user.
func Usage(s *Service) pontoonpb.UsageServer { return usageServer{s: s} }

// UserUsage implements pontoonpb.UsageServer.
func (u usageServer) UserUsage(ctx context.Context, r *pontoonpb.ActivityRequest) (*pontoonpb.UserUsageResponse, error) {
	users, errs, err := u.s.LoadByUser(ctx)
	if err != nil {
		return nil, err
	}
	return &pontoonpb.UserUsageResponse{Users: users.Top(rowsOf(r)), Errors: errs}, nil
}

// LoadByUser returns the load of all users, and a line for each node that did not respond.
func (s *Service) LoadByUser(ctx context.Context) (usage.Table, []string, error) {
	req := &pontoonpb.NodeStatusRequest{Users: &pontoonpb.ActivityRequest{}}
	users := usage.Table{}
	errs, err := s.askActivity(ctx, req, func(resp *pontoonpb.NodeStatusResponse) {
		for _, row := range resp.Users.GetUsers() {
			users.Add(row)
		}
	})
	return users, errs, err
}

// nodeUsage returns the load of this node's users. It ignores the request's limit, which would falsify the sums.
func nodeUsage(d *Deps) *pontoonpb.UserUsageResponse {
	users := d.Usage.Rates()
	for user, n := range d.Quotas.Connections() {
		users.Add(&pontoonpb.UserUsageRow{User: user, Connections: n})
	}
	if d.Guard.On() {
		watchers, _ := d.Watch.Watching(math.MaxInt / 4)
		for _, w := range watchers {
			if user := d.Guard.User(w.Context); user != "" {
				users.Add(&pontoonpb.UserUsageRow{User: user, Watchers: 1, Events: w.Events})
			}
		}
	}
	return &pontoonpb.UserUsageResponse{Users: users.Top(quota.Max)}
}

package tenants

import (
	"cmp"
	"context"
	"strings"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

const (
	// quotasMaxAge equals the interval at which nodes report usage.
	quotasMaxAge = 2 * time.Second
	// quotasWait is short, because Status has to respond without a quorum too.
	quotasWait = 500 * time.Millisecond
)

// quotaStates has the quotas and their usage, by setting.
type quotaStates map[string]*pontoonpb.QuotaState

func (s quotaStates) of(q quota.Quota) (*pontoonpb.QuotaState, quota.Limits) {
	state := s[q.Setting()]
	q, _, _ = quota.Parse(q.Setting(), state.GetLimits())
	return state, q.Limits
}

// limitsOf returns a tenant's limits. value returns a quota's setting.
func limitsOf(prefix []byte, users []string, value func(setting string) []byte) *pontoonpb.TenantLimits {
	quotas := tenancy.Quotas(prefix, users)
	for i, q := range quotas {
		quotas[i], _, _ = quota.Parse(q.Setting(), value(q.Setting()))
	}
	return tenancy.LimitsToProto(tenancy.Limits(quotas))
}

func (s *Service) quotas(ctx context.Context) (quotaStates, error) {
	reply, err := s.deps.Placement.Plan(ctx, &pontoonpb.PlanQuery{Quotas: true, TenantUsage: true})
	states := quotaStates{}
	for _, state := range reply.GetQuotas() {
		states[state.Quota] = state
	}
	return states, err
}

// quotaCache keeps tenants that poll their status from loading the placement leader.
type quotaCache struct {
	turn   chan struct{} // has a token while one caller fetches for all
	asked  time.Time     // guarded by turn
	states atomic.Pointer[quotaStates]
}

// recentQuotas returns the last states that the node has been able to fetch.
func (s *Service) recentQuotas(ctx context.Context) quotaStates {
	ctx, cancel := context.WithTimeout(ctx, quotasWait)
	defer cancel()
	c := &s.cached
	select {
	case c.turn <- struct{}{}:
		if time.Since(c.asked) >= quotasMaxAge {
			c.asked = time.Now()
			if states, err := s.quotas(ctx); err == nil {
				c.states.Store(&states)
			}
		}
		<-c.turn
	case <-ctx.Done():
	}
	return *cmp.Or(c.states.Load(), &quotaStates{})
}

// FillStatus replaces the node's sizes with those of a namespace, once the placement leader measures it.
func (s *Service) FillStatus(ctx context.Context, prefix []byte, resp *pb.StatusResponse) {
	if state, limits := s.recentQuotas(ctx).of(quota.Quota{Prefix: string(prefix)}); state != nil {
		size := max(int64(state.Bytes), 1) // an etcd is never empty, so tools divide by its size
		resp.DbSize, resp.DbSizeInUse, resp.DbSizeQuota = size, size, cmp.Or(limits.Bytes, resp.DbSizeQuota)
	}
}

// NameQuotas replaces the opaque IDs of tenants' quotas in a text for root.
func (s *Service) NameQuotas(ctx context.Context, c *auth.Copy, text string) string {
	for name, state := range s.recentQuotas(ctx) {
		if state.Id == "" || !strings.Contains(text, state.Id) {
			continue
		}
		q, _, _ := quota.Parse(name, state.Limits)
		if t := cmp.Or(c.TenantOfKey([]byte(q.Prefix)), c.Tenant(c.User(q.User).GetNamespace())); t != nil {
			text = strings.ReplaceAll(text, state.Id, "tenant "+tenancy.Label(t))
		}
	}
	return text
}

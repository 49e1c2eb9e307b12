package tenants

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/flow/breaker"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// These limit the size of responses.
const (
	rangesListedMax = 100
	rangesNamedMax  = 5
	tenantsNamedMax = 20
)

// nameRanges adds the ranges of a span that do not respond to the error of a request that has timed out.
func (s *Service) nameRanges(ctx context.Context, span ids.Span, err error) error {
	if status.Code(err) != codes.Unavailable || ctx.Err() != nil {
		return err
	}
	locate, cancel := context.WithTimeout(ctx, breaker.Interval)
	defer cancel()
	ranges, _ := s.deps.Ranges.Locate(locate, span) // without them, the error stays as it is
	stalls := make([]*breaker.Stall, len(ranges))
	for i, d := range ranges {
		stalls[i] = s.deps.Ranges.Breakers().Probe(d)
	}
	clock.Sleep(ctx, breaker.Interval)
	var names []string
	for i, stall := range stalls {
		if stall.State() != breaker.Closed {
			names = append(names, "range "+strconv.FormatUint(uint64(ranges[i].ID), 10))
		}
	}
	if len(names) == 0 {
		return err
	}
	what := "keys"
	if ids.LeaseSpan.Covers(span) {
		what = "leases"
	}
	return status.Errorf(codes.Unavailable, "pontoon: failed to reach the %s in %s: see `pontoon cluster status`, "+
		"and run the command again once quorum is restored", what, humanize.FirstOf(names, rangesNamedMax))
}

// outage has the ranges that have no quorum or no leader.
type outage []*pontoonpb.Descriptor

// outage asks the placement leader.
func (s *Service) outage(ctx context.Context) (down outage, _ error) {
	for r := (&pontoonpb.RangesRequest{Order: pontoonpb.RangesRequest_PROBLEMS}); ; {
		page, err := s.deps.RangeRows(ctx, r)
		if err != nil {
			return nil, err
		}
		if page.Leader == 0 {
			return nil, status.Error(codes.Unavailable, "no placement leader is reachable")
		}
		for _, row := range page.Ranges { // the worst come first
			if !problem.IsOutage(row.Problem) {
				return down, nil
			}
			down = append(down, row.Range)
		}
		if r.After = page.Next; r.After == "" {
			return down, nil
		}
	}
}

// within returns the IDs of the first unavailable ranges that overlap a span.
func (o outage) within(span ids.Span) (ranges []uint64) {
	for _, d := range o {
		if len(ranges) < rangesListedMax && bytes.Compare(d.GetStart(), span.End) < 0 &&
			bytes.Compare(span.Start, d.GetEnd()) < 0 {
			ranges = append(ranges, d.GetId())
		}
	}
	slices.Sort(ranges)
	return ranges
}

func (s *Service) addOutage(ctx context.Context, resp *pontoonpb.TenantListResponse) error {
	down, err := s.outage(ctx)
	for _, row := range resp.Tenants {
		row.UnavailableRanges, row.RangesUnknown = down.within(ids.UserPrefixSpan(row.Tenant.Prefix)), err != nil
	}
	if ranges := down.within(ids.LeaseSpan); len(ranges) > 0 {
		resp.Warnings = append(resp.Warnings, fmt.Sprintf("lease range %d is unavailable, and may have leases of any tenant", ranges[0]))
	}
	return err
}

// NameUnavailable adds to each problem about unavailable ranges the tenants that have keys in them. It is for root. The
// names follow the keys, where debug bundles omit them.
func (s *Service) NameUnavailable(ctx context.Context, c *auth.Copy, problems []*pontoonpb.Problem) {
	problems = slices.DeleteFunc(slices.Clone(problems), func(p *pontoonpb.Problem) bool {
		return !strings.Contains(p.Text, "nothing can be written to ")
	})
	tenants := c.Tenants()
	if len(problems) == 0 || len(tenants) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, quotasWait)
	defer cancel()
	down, _ := s.outage(ctx) // the problems are complete without the names
	for _, p := range problems {
		own := slices.DeleteFunc(slices.Clone(down), func(d *pontoonpb.Descriptor) bool {
			return len(p.Ranges) == int(p.RangesTotal) && !slices.Contains(p.Ranges, d.GetId())
		})
		var names []string
		for _, t := range tenants {
			if len(own.within(ids.UserPrefixSpan(t.Prefix))) > 0 {
				names = append(names, tenancy.Label(t))
			}
		}
		if len(names) > 0 {
			p.Text += "; unavailable tenants: " + humanize.FirstOf(names, tenantsNamedMax)
		}
	}
}

package admin

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/internal/text/keynames"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"google.golang.org/protobuf/proto"
)

// This file reports what the nodes are busy with. The node that gets the request collects it from all others.

// Locks are the locks that transactions over several ranges hold in ranges led by this node.
type Locks interface {
	// Held returns those held for some time at least, and how many ranges have not answered before ctx ended.
	Held(ctx context.Context, least time.Duration) (held []rangegroup.Held, silent int)
	// Outlook says in words what happens next to a transaction that holds locks.
	Outlook(h *rangegroup.Held) string
}

const (
	// activityRows is how many rows a call returns, and activityRowsMax how many it may ask for.
	activityRows    = 100
	activityRowsMax = 1000
	// lockedSince is the age from which a transaction's locks are shown. Recovery of the locks begins at that age.
	lockedSince = 2 * time.Second
	// lockedKeys bounds the keys of a transaction that are shown.
	lockedKeys = 4
	// activityTimeout is how long a node may take to respond. It is below nodeTimeout, so that its response arrives in
	// time.
	activityTimeout = nodeTimeout * 3 / 4
)

func rowsOf(r *pontoonpb.ActivityRequest) int {
	return min(cmp.Or(int(r.GetLimit()), activityRows), activityRowsMax)
}

// askActivity asks all nodes, for nodeTimeout at most. The result names the nodes that have not answered.
func (s *Service) askActivity(
	parent context.Context, req *pontoonpb.NodeStatusRequest, take func(*pontoonpb.NodeStatusResponse),
) (errs []string, err error) {
	members, err := s.deps.Cluster.Members(parent, false)
	if err != nil {
		return nil, s.deps.ClusterError(parent, err)
	}
	ctx, cancel := context.WithTimeout(parent, nodeTimeout)
	defer cancel()
	failed := s.askAll(ctx, members, req, func(_ *Member, resp *pontoonpb.NodeStatusResponse) error {
		take(resp)
		return nil
	})
	return s.unanswered(parent, failed), nil
}

// Slow implements pontoonpb.AdminServer.
func (s *Service) Slow(
	ctx context.Context, r *pontoonpb.ActivityRequest,
) (out *pontoonpb.SlowResponse, err error) {
	out = &pontoonpb.SlowResponse{}
	var partial []string
	out.Errors, err = s.askActivity(ctx, &pontoonpb.NodeStatusRequest{Slow: r},
		func(resp *pontoonpb.NodeStatusResponse) {
			out.Requests = append(out.Requests, resp.Slow.GetRequests()...)
			partial = append(partial, resp.Slow.GetErrors()...)
		})
	if err != nil {
		return nil, err
	}
	slices.SortStableFunc(out.Requests, func(a, b *pontoonpb.SlowRequest) int {
		return cmp.Compare(b.TimeUnixMs, a.TimeUnixMs)
	})
	out.Requests = out.Requests[:min(len(out.Requests), rowsOf(r))]
	out.Errors = append(out.Errors, partial...)
	return out, nil
}

// nodeSlow returns this node's slow requests.
func (s *Service) nodeSlow(r *pontoonpb.ActivityRequest) *pontoonpb.SlowResponse {
	out := &pontoonpb.SlowResponse{}
	kept := s.deps.Client.Slow()
	for _, q := range kept[:min(len(kept), rowsOf(r))] {
		q = proto.CloneOf(q)
		q.What = keynames.Of(q.Key, q.RangeEnd)
		out.Requests = append(out.Requests, q)
	}
	return out
}

// Watchers implements pontoonpb.AdminServer.
func (s *Service) Watchers(
	ctx context.Context, r *pontoonpb.ActivityRequest,
) (out *pontoonpb.WatchersResponse, err error) {
	out = &pontoonpb.WatchersResponse{}
	out.Errors, err = s.askActivity(ctx, &pontoonpb.NodeStatusRequest{Watchers: r},
		func(resp *pontoonpb.NodeStatusResponse) {
			out.Watchers = append(out.Watchers, resp.Watchers.GetWatchers()...)
			out.Total += resp.Watchers.GetTotal()
		})
	if err != nil {
		return nil, err
	}
	slices.SortStableFunc(out.Watchers, func(a, b *pontoonpb.WatcherRow) int {
		return cmp.Or(cmp.Compare(b.LateMs, a.LateMs), cmp.Compare(b.Events, a.Events))
	})
	out.Watchers = out.Watchers[:min(len(out.Watchers), rowsOf(r))]
	return out, nil
}

// nodeWatchers returns the watchers of this node's clients that are furthest behind.
func (s *Service) nodeWatchers(r *pontoonpb.ActivityRequest) *pontoonpb.WatchersResponse {
	out := &pontoonpb.WatchersResponse{}
	rows, total := s.deps.Watch.Watching(rowsOf(r))
	out.Total = int64(total)
	for _, w := range rows {
		row := &pontoonpb.WatcherRow{
			Node: uint64(s.deps.Node), Key: w.Key, RangeEnd: w.RangeEnd, What: keynames.Of(w.Key, w.RangeEnd),
			LateMs: w.Late.Milliseconds(), Revision: int64(w.Revision), Events: w.Events,
		}
		row.Client, row.User = guard.Address(w.Context), s.deps.Guard.User(w.Context)
		out.Watchers = append(out.Watchers, row)
	}
	return out
}

// Transactions implements pontoonpb.AdminServer.
func (s *Service) Transactions(
	ctx context.Context, r *pontoonpb.ActivityRequest,
) (out *pontoonpb.TransactionsResponse, err error) {
	out = &pontoonpb.TransactionsResponse{}
	var partial []string
	out.Errors, err = s.askActivity(ctx, &pontoonpb.NodeStatusRequest{Transactions: r},
		func(resp *pontoonpb.NodeStatusResponse) {
			out.Transactions = append(out.Transactions, resp.Transactions.GetTransactions()...)
			partial = append(partial, resp.Transactions.GetErrors()...)
		})
	if err != nil {
		return nil, err
	}
	slices.SortStableFunc(out.Transactions, func(a, b *pontoonpb.TransactionRow) int {
		return cmp.Or(cmp.Compare(b.AgeMs, a.AgeMs), cmp.Compare(a.RangeId, b.RangeId))
	})
	out.Transactions = out.Transactions[:min(len(out.Transactions), rowsOf(r))]
	out.Errors = append(out.Errors, partial...)
	return out, nil
}

// nodeTransactions returns the transactions that hold locks in ranges led by this node.
func (s *Service) nodeTransactions(
	ctx context.Context, r *pontoonpb.ActivityRequest,
) *pontoonpb.TransactionsResponse {
	out := &pontoonpb.TransactionsResponse{}
	ctx, cancel := context.WithTimeout(ctx, activityTimeout)
	defer cancel()
	held, silent := s.deps.Locks.Held(ctx, lockedSince)
	if silent > 0 {
		out.Errors = append(out.Errors, fmt.Sprintf("node %s has no information about %d of the ranges that it leads",
			s.NodeName(ctx, s.deps.Node), silent))
	}
	slices.SortFunc(held, func(a, b rangegroup.Held) int { return cmp.Compare(b.Age, a.Age) })
	for i := range held[:min(len(held), rowsOf(r))] {
		h := &held[i]
		row := &pontoonpb.TransactionRow{
			Node: uint64(s.deps.Node), RangeId: uint64(h.Range), Id: h.Attempt.String(),
			Anchor: uint64(s.deps.Client.Owner(h.Anchor)), AgeMs: h.Age.Milliseconds(),
			Locks: uint32(len(h.Spans)), Waiting: uint32(h.Waiting), State: s.deps.Locks.Outlook(h),
		}
		for _, s := range h.Spans[:min(len(h.Spans), lockedKeys)] {
			row.Keys = append(row.Keys, ids.EtcdKey(s.Start))
		}
		out.Transactions = append(out.Transactions, row)
	}
	return out
}

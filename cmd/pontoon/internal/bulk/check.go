package bulk

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// Check returns the error that Apply would meet for lack of a permission, in a closed prefix or in a full quota. If the
// server would reject the largest key, which does not stop Apply, it returns that as well. There must be changes.
func (c *Changes) Check(ctx context.Context, kv pb.KVClient, full FullQuotas) (rejected, _ error) {
	if err := c.checkQuotas(full); err != nil {
		return nil, err
	}
	if err := c.checkAccess(ctx, kv); err != nil || c.largest.key == nil {
		return nil, err
	}
	began := time.Now()
	err := probe(ctx, kv, c.largest.key, putOp(c.largest))
	c.roundTrip = time.Since(began)
	if isRejected(err) {
		return rejection(c.largest, err), nil
	}
	return nil, err
}

func (c *Changes) checkQuotas(full FullQuotas) error {
	if len(full) == 0 {
		return nil
	}
	return c.spool.all().each(func(ch change) error {
		if !ch.del && full.refuse(ch) {
			return rpctypes.ErrGRPCNoSpace
		}
		return nil
	})
}

// checkAccess probes the span from the first change to the last. A refusal may concern only keys between the changes,
// so each change is probed then.
func (c *Changes) checkAccess(ctx context.Context, kv pb.KVClient) error {
	first := c.First[0].Key
	err := probe(ctx, kv, first, deleteOp(first, ids.Next(c.lastKey)))
	if err == nil || isTransient(err) {
		return err
	}
	return c.spool.all().inBatches(txnOpsMax, func(batch []change) error {
		var ops []*pb.RequestOp
		for _, ch := range batch {
			ops = append(ops, deleteOp(ch.key, nil))
		}
		err := probe(ctx, kv, batch[0].key, ops...)
		if isRejected(err) && len(batch) == 1 {
			return nil // Apply names the key
		}
		return err
	})
}

// probe sends operations under a condition on key that never holds. The server still checks that it would accept them.
func probe(ctx context.Context, kv pb.KVClient, key []byte, ops ...*pb.RequestOp) error {
	txn := &pb.TxnRequest{Compare: []*pb.Compare{gate.Modified(string(key), pb.Compare_LESS, 0)}, Success: ops}
	_, err := withRetries(ctx, func() (*pb.TxnResponse, error) { return kv.Txn(ctx, txn) })
	return err
}

// FullQuotas are quotas that refuse puts, by their descriptions.
type FullQuotas map[string]quota.Full

// FindFullQuotas returns the full quotas that overlap a span. It finds none without the permission to see quotas.
func FindFullQuotas(ctx context.Context, c *cli.Conn, span Span) FullQuotas {
	full := FullQuotas{}
	keys := ids.UserSpan(span.Start, span.End)
	plan, _ := c.QueryPlan(ctx, &pontoonpb.PlanQuery{Quotas: true})
	for _, s := range plan.GetQuotas() {
		q, ok, err := quota.Parse(s.GetQuota(), s.GetLimits())
		if !ok || err != nil {
			continue
		}
		level := quota.Level(s.GetFull())
		if q.Span().Overlaps(keys) && level != quota.HasSpace {
			description := fmt.Sprintf("%s (%s)", q.String(), cli.LimitsText(&q.Limits))
			full[description] = quota.Full{Span: q.Span(), Level: level}
		}
	}
	return full
}

func (full FullQuotas) refuse(put change) bool {
	for _, f := range full {
		if f.Refuses(ids.UserKey(put.key), put.guard != 0) {
			return true
		}
	}
	return false
}

// ExplainNoSpace adds the cause to etcd's NOSPACE error, which both an exhausted quota and a full disk return. It returns
// other errors unchanged.
func ExplainNoSpace(ctx context.Context, c *cli.Conn, span Span, err error) error {
	if !errors.Is(rpctypes.Error(err), rpctypes.ErrNoSpace) {
		return err
	}
	full := slices.Sorted(maps.Keys(FindFullQuotas(ctx, c, span)))
	if len(full) == 0 {
		return fmt.Errorf("%w: a quota or a node's disk is full; see pontoon quota list and pontoon cluster status",
			rpctypes.ErrNoSpace)
	}
	return fmt.Errorf("%w: the quota of %s is full; raise it with pontoon tenant set or pontoon quota set, and run this command again",
		rpctypes.ErrNoSpace, strings.Join(full, " and of "))
}

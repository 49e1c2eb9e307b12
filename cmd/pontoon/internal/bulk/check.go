package bulk

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// Check is the dry run of Apply. It returns the error that Apply would meet in a full quota, or if the client may not
// write the first key.
func (c *Changes) Check(ctx context.Context, kv pb.KVClient, full FullQuotas) error {
	probed := false
	return c.spool.all().each(func(ch change) error {
		if !ch.del && full.refuse(ch) {
			return rpctypes.ErrGRPCNoSpace
		}
		if probed {
			return nil
		}
		probed = true
		ch.guard = -1 // no key has this revision, but a transaction is authorized even if its condition fails
		_, err := withRetries(ctx, func() (*pb.TxnResponse, error) { return kv.Txn(ctx, guardedTxn([]change{ch})) })
		if isRejected(err) {
			return rejection(ch, err)
		}
		return err
	})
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

package bulk

import (
	"bytes"
	"context"
	"fmt"
	"strings"

	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/tenancy/binding"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
)

// BoundKV sends transactions that fail with binding.ErrChanged unless their keys still belong to the given tenants. A
// long write from outside a namespace needs it, because the tenant may be deleted and its prefix given to another.
type BoundKV struct {
	pb.KVClient
	Tenants []*pontoonpb.AuthTenant // sorted by prefix
	Other   binding.Owner           // of the remaining keys
	Base    int64                   // the revision at which the command began; binding.Anyone needs it
}

// Txn implements pb.KVClient.
func (kv *BoundKV) Txn(ctx context.Context, txn *pb.TxnRequest, opts ...grpc.CallOption) (*pb.TxnResponse, error) {
	ctx = binding.Bind(ctx, txn, kv.Tenants, kv.Other)
	ctx = binding.WithBase(ctx, kv.Base)
	return kv.KVClient.Txn(ctx, txn, opts...)
}

// Probe returns binding.ErrChanged unless a key has the expected owner. It waits while a tenant is being created there.
func (kv *BoundKV) Probe(ctx context.Context, key []byte) error {
	txn := &pb.TxnRequest{Compare: []*pb.Compare{{Key: key}}}
	_, err := withRetries(ctx, func() (*pb.TxnResponse, error) {
		resp, err := kv.Txn(ctx, txn)
		if isThrottled(err) {
			return nil, nil // each write is checked anyway
		}
		return resp, err
	})
	return err
}

// TenantChanges is what a write does to one tenant.
type TenantChanges struct {
	Tenant          *pontoonpb.AuthTenant
	Key             []byte // the first that changes
	Puts, Deletions int
	Predates        bool // set by the caller: the source is older than the tenant, so its keys may be a predecessor's
}

// ByTenant returns the tenants that have changes, and the first key that changes outside all tenants. The tenants must
// be sorted by prefix.
func (c *Changes) ByTenant(tenants []*pontoonpb.AuthTenant) (changed []TenantChanges, outside []byte, _ error) {
	if len(tenants) == 0 && len(c.First) > 0 {
		return nil, c.First[0].Key, nil
	}
	err := c.Each(func(key []byte, deletion bool) {
		for len(tenants) > 1 && bytes.Compare(tenants[1].Prefix, key) <= 0 {
			tenants = tenants[1:]
		}
		t := tenants[0]
		if !bytes.HasPrefix(key, t.Prefix) {
			if outside == nil {
				outside = key
			}
			return
		}
		if len(changed) == 0 || changed[len(changed)-1].Tenant != t {
			changed = append(changed, TenantChanges{Tenant: t, Key: key})
		}
		counts := &changed[len(changed)-1]
		if deletion {
			counts.Deletions++
		} else {
			counts.Puts++
		}
	})
	return changed, outside, err
}

// TenantsText is the part of a preview that concerns tenants.
func TenantsText(changed []TenantChanges) string {
	var b strings.Builder
	for _, t := range changed {
		label := tenancy.Label(t.Tenant)
		fmt.Fprintf(&b, "Tenant %s: %s to write, %d to delete\n", label, humanize.Count(t.Puts, "key"), t.Deletions)
		if t.Predates {
			fmt.Fprintf(&b, "warning: these keys predate tenant %s, and may be a predecessor's\n", label)
		}
	}
	return b.String()
}

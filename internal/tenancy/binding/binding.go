// Package binding makes a Txn conditional on the tenants that own its keys. Restores and adoptions write from outside a
// namespace, and may outlast its tenant. The condition is request metadata, so it needs no permission, and 0.5.0 ignores it.
package binding

import (
	"context"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/pontoon-kv/pontoon/internal/tenancy/lookup"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

const (
	// header lists an Owner for each key of keysOf, separated by commas. An empty one repeats the previous one.
	header = "pontoon-key-owners"
	// baseHeader is the revision of WithBase, in decimal. It is separate, because 0.9.0 rejects an unknown Owner.
	baseHeader = "pontoon-base-revision"
)

// Owner is the expected tenant of a key: its creation revision in decimal, or one of the constants.
type Owner string

const (
	// Anyone accepts any tenant, or none, except a named one that is newer than the revision of WithBase.
	Anyone Owner = "*"
	// Nobody accepts no tenant except a namespace from 0.5.0, from which no earlier data is hidden.
	Nobody Owner = "-"
)

// ErrChanged rejects a Txn without an effect.
var ErrChanged = status.Error(codes.FailedPrecondition, "pontoon: a tenant of these keys was created, deleted or replaced")

// ErrReserved rejects a Txn without an effect, while a tenant of its keys is being created. The creation may still fail, so
// the client should retry.
var ErrReserved = status.Error(codes.Unavailable, "pontoon: a tenant is being created at these keys: try again")

// Bind returns the context for sending a Txn. The tenants must be sorted by prefix, and other is expected of keys outside them.
func Bind(ctx context.Context, txn *pb.TxnRequest, tenants []*pontoonpb.AuthTenant, other Owner) context.Context {
	keys := keysOf(txn)
	owners, last := make([]string, len(keys)), Owner("")
	for i, key := range keys {
		owner := other
		if t := lookup.OfKey(tenants, key); t != nil {
			owner = ownerOf(t)
		}
		if owner != last {
			owners[i], last = string(owner), owner
		}
	}
	return metadata.AppendToOutgoingContext(ctx, header, strings.Join(owners, ","))
}

// WithBase adds the revision at which a command began. It keeps all requests of a client that cannot identify tenants,
// including repeated ones, away from the tenants that were created since.
func WithBase(ctx context.Context, revision int64) context.Context {
	return metadata.AppendToOutgoingContext(ctx, baseHeader, strconv.FormatInt(revision, 10))
}

// baseOf returns the revision of WithBase for an incoming request.
func baseOf(ctx context.Context) int64 {
	values := metadata.ValueFromIncomingContext(ctx, baseHeader)
	if len(values) == 0 {
		return math.MaxInt64
	}
	revision, err := strconv.ParseInt(values[0], 10, 64)
	if err != nil {
		return 0 // like a malformed Owner, it must not widen the condition
	}
	return revision
}

func ownerOf(t *pontoonpb.AuthTenant) Owner { return Owner(strconv.FormatInt(t.Created, 10)) }

// keysOf returns the keys that a Txn compares or writes. A range counts as its first key.
func keysOf(txn *pb.TxnRequest) (keys [][]byte) {
	for _, c := range txn.GetCompare() {
		keys = append(keys, c.GetKey())
	}
	for _, op := range slices.Concat(txn.GetSuccess(), txn.GetFailure()) {
		switch r := op.GetRequest().(type) {
		case *pb.RequestOp_RequestPut:
			keys = append(keys, r.RequestPut.GetKey())
		case *pb.RequestOp_RequestDeleteRange:
			keys = append(keys, r.RequestDeleteRange.GetKey())
		case *pb.RequestOp_RequestTxn:
			keys = append(keys, keysOf(r.RequestTxn)...)
		}
	}
	return keys
}

// Condition is what a server has received from Bind.
type Condition struct {
	keys   [][]byte
	owners string
	base   int64
}

// Of returns the condition of an incoming request, or nil.
func Of(ctx context.Context, req any) *Condition {
	if txn, ok := req.(*pb.TxnRequest); ok {
		if values := metadata.ValueFromIncomingContext(ctx, header); len(values) > 0 {
			return &Condition{keys: keysOf(txn), owners: values[0], base: baseOf(ctx)}
		}
	}
	return nil
}

// Keys returns the keys that the condition is about. They must not be modified.
func (c *Condition) Keys() [][]byte { return c.keys }

// Check returns ErrChanged unless each key has the expected tenant.
func (c *Condition) Check(tenantOf func(key []byte) *pontoonpb.AuthTenant) error {
	rest, want := c.owners, Owner("")
	for _, key := range c.keys {
		var next string
		if next, rest, _ = strings.Cut(rest, ","); next != "" {
			want = Owner(next)
		}
		if !want.accepts(tenantOf(key), c.base) {
			return ErrChanged
		}
	}
	return nil
}

func (o Owner) accepts(t *pontoonpb.AuthTenant, base int64) bool {
	switch {
	case o == Anyone:
		unnamed := t.GetName() == "" // such a tenant is meant to get the keys that its prefix has
		return unnamed || t.Created <= base
	case t.GetDeleting():
		return false
	case o == Nobody:
		return t.GetCreated() == 0
	}
	return t != nil && ownerOf(t) == o
}

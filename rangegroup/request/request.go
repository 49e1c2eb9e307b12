// Package request lists the requests that one node sends to the leader of a range. A new kind of request gets
// a value in the enum RangeCall.Kind (proto/pontoonpb/range.proto), a row in the table here, and a case where
// it is evaluated. The pipeline evaluates most kinds. Those of the classes Change and Check never reach it:
// package rangegroup handles them in change.go and check.go.
//
// The kinds RANGE and AWAIT_FROZEN have no row, because they may go to any replica. Host.HandleRange of
// package rangegroup has a case for each.
package request

import (
	"reflect"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// Class says what kind of work a request is for its range.
type Class uint8

const (
	// Plain is a client's request whose keys lie in one range.
	Plain Class = iota
	// Txn is a step of a transaction over several ranges.
	Txn
	// Lease is a step of leases.
	Lease
	// Change changes the range itself: its bounds or its replicas.
	Change
	// Check makes the replicas of the range take a hash.
	Check
)

// Kind is a row of the table.
type Kind struct {
	Call  pontoonpb.RangeCall_Kind // how it is named on the wire; UNKNOWN: it is never sent
	Class Class
	// Cleanup says that the request only ends what is decided, and that no client waits for it.
	Cleanup bool
	// EndsLocks says that the request can release locks. It is accepted even if the range's inbox is full,
	// because the requests that fill it may wait for those locks.
	EndsLocks bool
	// Permitted is set if the request may act on behalf of an authenticated client. It is then authorized again if
	// users and roles have changed meanwhile.
	Permitted bool

	empty proto.Message
	owned func(span ids.Span, req proto.Message) bool
}

// New returns an empty request of the kind.
func (k *Kind) New() proto.Message { return k.empty.ProtoReflect().New().Interface() }

// Step reports whether the request is a step of a transaction over several ranges, or of leases.
func (k *Kind) Step() bool { return k.Class == Txn || k.Class == Lease }

// Owned reports whether everything that the request touches lies in a span.
func (k *Kind) Owned(span ids.Span, req proto.Message) bool { return k.owned(span, req) }

// message is a pointer to a generated struct M.
type message[M any] interface {
	*M
	proto.Message
}

func row[M any, P message[M]](call pontoonpb.RangeCall_Kind, c Class, owned func(ids.Span, P) bool) *Kind {
	return &Kind{
		Call: call, Class: c, Permitted: c == Plain, empty: P(new(M)),
		owned: func(s ids.Span, req proto.Message) bool { return owned(s, req.(P)) },
	}
}

func (k *Kind) endsLocks() *Kind { k.EndsLocks = true; return k }
func (k *Kind) cleanup() *Kind   { k.Cleanup = true; return k }
func (k *Kind) permitted() *Kind { k.Permitted = true; return k }

func covers(s ids.Span, spans ...*pontoonpb.KeySpan) bool {
	return !slices.ContainsFunc(spans, func(o *pontoonpb.KeySpan) bool { return !s.Covers(wire.SpanFromProto(o)) })
}

// anchored is the ownership check of steps that go to the range of a transaction's anchor.
func anchored[P interface{ GetAnchor() []byte }](s ids.Span, r P) bool {
	return s.Contains(r.GetAnchor())
}

// recorded is the ownership check of steps that go to the range with a lease's record.
func recorded[P interface{ GetId() int64 }](s ids.Span, r P) bool {
	return s.Covers(ids.LeaseRecordSpan(r.GetId()))
}

func spanned[P interface{ GetSpan() *pontoonpb.KeySpan }](s ids.Span, r P) bool {
	return covers(s, r.GetSpan())
}

// anywhere is the ownership check of requests that have no keys, and name the range by its generation.
func anywhere[P proto.Message](ids.Span, P) bool { return true }

var table = []*Kind{
	row(pontoonpb.RangeCall_PUT, Plain, func(s ids.Span, r *pb.PutRequest) bool { return s.Covers(eval.PutSpan(r)) }),
	row(pontoonpb.RangeCall_DELETE_RANGE, Plain, func(s ids.Span, r *pb.DeleteRangeRequest) bool { return s.Covers(eval.DeleteSpan(r)) }),
	row(pontoonpb.RangeCall_TXN, Plain, func(s ids.Span, r *pb.TxnRequest) bool {
		spans := eval.TxnSpans(r)
		return spans.Within(s)
	}),

	row(pontoonpb.RangeCall_PREPARE, Txn, ownsPrepare),
	row(pontoonpb.RangeCall_COMMIT, Txn, anchored[*pontoonpb.CommitRequest]).endsLocks().permitted(),
	row(pontoonpb.RangeCall_FINISH, Txn, anchored[*pontoonpb.FinishRequest]).endsLocks().permitted(),
	row(pontoonpb.RangeCall_RESOLVE, Txn, spanned[*pontoonpb.ResolveRequest]).endsLocks().cleanup(),
	row(pontoonpb.RangeCall_QUERY, Txn, anchored[*pontoonpb.QueryRequest]).endsLocks(),
	row(pontoonpb.RangeCall_FORGET, Txn, anchored[*pontoonpb.ForgetRequest]).endsLocks().cleanup(),
	row(pontoonpb.RangeCall_SETTLE, Txn, func(s ids.Span, r *pontoonpb.SettleRequest) bool { return covers(s, r.Spans...) }),
	row(pontoonpb.RangeCall_YIELD, Txn, anywhere[*pontoonpb.YieldRequest]).endsLocks(),

	row(pontoonpb.RangeCall_GRANT_LEASE, Lease, recorded[*pontoonpb.GrantLeaseRequest]),
	row(pontoonpb.RangeCall_REGISTER_SPAN, Lease, recorded[*pontoonpb.RegisterSpanRequest]),
	row(pontoonpb.RangeCall_LEASE_BATCH, Lease, ownsLeaseBatch),
	row(pontoonpb.RangeCall_MARK_LEASE, Lease, recorded[*pontoonpb.MarkLeaseRequest]).permitted(),
	row(pontoonpb.RangeCall_DROP_LEASE, Lease, recorded[*pontoonpb.DropLeaseRequest]),
	row(pontoonpb.RangeCall_RENEW_LEASES, Lease, func(s ids.Span, r *pontoonpb.RenewLeasesRequest) bool {
		// Records are ordered by lease ID, and there may be thousands of IDs, so only the least and the greatest are
		// checked.
		return len(r.Ids) == 0 || s.Covers(ids.LeaseRecordSpan(slices.Min(r.Ids))) &&
			s.Covers(ids.LeaseRecordSpan(slices.Max(r.Ids)))
	}),
	row(pontoonpb.RangeCall_LOOKUP_LEASE, Lease, recorded[*pontoonpb.LookupLeaseRequest]),
	row(pontoonpb.RangeCall_LIST_LEASES, Lease, spanned[*pontoonpb.ListLeasesRequest]),
	row(pontoonpb.RangeCall_LEASE_TIMERS, Lease, func(s ids.Span, r *pontoonpb.LeaseTimersRequest) bool {
		return len(r.Ids) == 0 || s.Covers(ids.LeaseRecordSpan(r.Ids[0])) // it ignores leases that it lacks
	}),
	row(pontoonpb.RangeCall_LEASE_SPANS, Lease, spanned[*pontoonpb.LeaseSpansRequest]),
	row(pontoonpb.RangeCall_TRIM_LEASES, Lease, spanned[*pontoonpb.TrimLeasesRequest]),
	row(pontoonpb.RangeCall_NARROW_LEASES, Lease, spanned[*pontoonpb.NarrowLeasesRequest]),
	row(pontoonpb.RangeCall_LEASE_KEYS, Lease, spanned[*pontoonpb.LeaseKeysRequest]),
	row(pontoonpb.RangeCall_REVOKE_HERE, Lease, spanned[*pontoonpb.RevokeHereRequest]),
	row(pontoonpb.RangeCall_UNKNOWN, Lease, anywhere[*pontoonpb.CheckpointLeasesRequest]), // from the pipeline itself
	// The pipeline creates this request itself, once the range's span has been added to a lease's record.
	row(pontoonpb.RangeCall_UNKNOWN, Lease, func(s ids.Span, r *pontoonpb.AttachRequest) bool { return covers(s, r.Registration.GetSpan()) }),

	row(pontoonpb.RangeCall_SPLIT, Change, anywhere[*pontoonpb.SplitRequest]),
	row(pontoonpb.RangeCall_CHANGE_REPLICAS, Change, anywhere[*pontoonpb.ChangeReplicasRequest]),
	row(pontoonpb.RangeCall_TRANSFER, Change, anywhere[*pontoonpb.TransferRequest]),
	row(pontoonpb.RangeCall_FREEZE, Change, anywhere[*pontoonpb.FreezeRequest]),
	row(pontoonpb.RangeCall_ABSORB, Change, anywhere[*pontoonpb.AbsorbRequest]),
	row(pontoonpb.RangeCall_REFUSE, Change, anywhere[*pontoonpb.RefuseRequest]),
	row(pontoonpb.RangeCall_THAW, Change, anywhere[*pontoonpb.ThawRequest]),
	row(pontoonpb.RangeCall_CHECK, Check, anywhere[*pontoonpb.CheckRequest]),
}

func ownsPrepare(s ids.Span, r *pontoonpb.PrepareRequest) bool {
	return !slices.ContainsFunc(r.Locks, func(l *pontoonpb.TxnLock) bool { return !covers(s, l.Span) }) &&
		!slices.ContainsFunc(r.Observe, func(o *pontoonpb.Observe) bool { return !covers(s, o.Span) }) &&
		(r.Revoke == nil || covers(s, r.RevokeSpan))
}

func ownsLeaseBatch(s ids.Span, r *pontoonpb.LeaseBatchRequest) bool {
	return s.Covers(ids.LeaseSpan) ||
		!slices.ContainsFunc(r.Grants, func(g *pontoonpb.GrantLeaseRequest) bool { return !recorded(s, g) }) &&
			!slices.ContainsFunc(r.Registrations, func(g *pontoonpb.RegisterSpanRequest) bool { return !recorded(s, g) })
}

var byCall, byType = index()

func index() (map[pontoonpb.RangeCall_Kind]*Kind, map[reflect.Type]*Kind) {
	calls, types := map[pontoonpb.RangeCall_Kind]*Kind{}, map[reflect.Type]*Kind{}
	for _, k := range table {
		if k.Call != pontoonpb.RangeCall_UNKNOWN {
			calls[k.Call] = k
		}
		types[reflect.TypeOf(k.empty)] = k
	}
	return calls, types
}

// Of returns the kind with a name on the wire, or nil if it is none of this table.
func Of(call pontoonpb.RangeCall_Kind) *Kind { return byCall[call] }

// For returns the kind of a request, or nil if it is none of this table.
func For(req proto.Message) *Kind { return byType[reflect.TypeOf(req)] }

package eval

import (
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	"github.com/pontoon-kv/pontoon/storage/lineage"
)

// ErrUndecided says that the outcome depends on revisions that are not known yet. The client named a number that has to
// be compared with a pending revision, with the present, or with the compaction floor. That needs an Env with Fresh
// set. Nothing has happened; the request is evaluated again with a Fresh Env.
var ErrUndecided = errors.New("eval: depends on revisions that are not known yet")

// Env is what one request is evaluated against. It is not modified.
type Env struct {
	// State is the state before the request: the applied state, overlaid by the writes of everything in the
	// pipeline.
	State State
	// Self is the revision of the request if it changes anything: Pending(seq), or a real revision if that is
	// known. A read-only txn at revision R is evaluated with Self = R+1.
	Self ids.Revision
	// Current is the greatest current revision seen from the sequencer. Every pending revision will be greater.
	Current ids.Revision
	// Floor is the logical compaction floor F. It is negative as long as nothing was ever compacted, which
	// shows only in how a txn takes a revision of -1.
	Floor ids.Revision
	// Fresh says that Current and Floor come from an exchange begun after the request arrived, and that
	// nothing in State is pending.
	Fresh bool
	// Span is the range's key span. The caller has checked that it covers the request's keys. If it nevertheless does
	// not, the request is rejected with WrongRangeError rather than answered partially. The zero Span covers all keys.
	Span ids.Span
	// LeaseExists says whether a lease may be attached to a key; nil means that there are no leases.
	LeaseExists func(id int64) bool
	// DeletesMax bounds the keys that a delete of a span may name, in bytes that their writes take; 0 is no
	// bound. A delete above it ends with ErrManyWrites, before all of its keys are in memory.
	DeletesMax int
	// Full are the prefixes that take no new keys, or no changes, because their quota is used up. See quota.Flatten.
	Full []quota.Full
	// Memory limits the keys that a txn or a delete returns; nil: no limit.
	Memory *Allowance
	// ResponseMax ends the evaluation with ErrLargeResponse once these keys exceed that many bytes; 0: no limit.
	ResponseMax int
	// Historic, if set, answers the ranges of a txn that name a revision, instead of State.ScanAt.
	Historic func(*pb.RangeRequest) (*pb.RangeResponse, error)
	// Defer, if set, gets the ranges of a txn, except plain gets, with responses that have only a header. The caller
	// reads them together afterwards. They do not see the txn's writes, so the result is valid only if there are none.
	Defer func(*pb.RangeRequest, *pb.RangeResponse)
}

// ErrLargeResponse says that a response would exceed Env.ResponseMax.
var ErrLargeResponse = status.Error(codes.ResourceExhausted, "pontoon: the response is too large to forward")

// ErrManyWrites says that a request is too large for one step of a range's leader: it writes more than one
// log entry holds, or it reads too much. The client's node then runs it as a transaction, in several steps.
var ErrManyWrites = status.Error(codes.ResourceExhausted, "pontoon: the request writes more than one entry of the log holds")

// writeOverhead is about what a version takes besides its key and its value.
const writeOverhead = 32

// WritesSize is about what versions take in an entry.
func WritesSize(writes []Write) (n int) {
	for i := range writes {
		w := &writes[i]
		n += len(w.Key) + len(w.Version.Value) + writeOverhead
		if w.PrevLease != 0 || w.Version.Lease != 0 {
			n += len(w.Key) + writeOverhead // the key is stored again in the lease index
		}
	}
	return n
}

// Version is one version of a key. This name is for packages that have a State without an engine below it.
type Version = storage.Version

// State is the keys of a range as of some moment. Keys are addressed. The revisions in what it returns may be
// provisional. Errors are the engine's and are passed on as they are.
type State interface {
	// Latest returns the newest version of a key, be it a tombstone; ok is false if there is none. The value,
	// if asked for, is never modified later.
	Latest(key []byte, withValue bool) (v storage.Version, ok bool, err error)
	// Scan calls fn for the live keys of a span in key order until fn returns false. Key and version are
	// valid during the call only.
	Scan(span ids.Span, withValue bool, fn func(key []byte, v *storage.Version) bool) error
	// ScanAt is Scan as of a revision that the client named. It is called only with Env.Fresh.
	ScanAt(span ids.Span, at ids.Revision, withValue bool, fn func(key []byte, v *storage.Version) bool) error
}

// SpanDeleter is a State that does not know the keys of some spans, only how many there are: those of
// Plan.Blind.
type SpanDeleter interface {
	// DeleteSpan returns how many keys live in a span, if the whole span may be deleted without naming them.
	// Nothing else in the request touches the span. With ok = false its keys are scanned as always.
	DeleteSpan(span ids.Span) (count int64, ok bool, err error)
}

// Counter is a State that can count the live keys of a span which it cannot scan.
type Counter interface {
	Count(span ids.Span) (int64, error)
}

// SpanDelete deletes all keys of a span, which only the ranges know.
type SpanDelete struct {
	Span  ids.Span
	Count int64  // the number of keys deleted; always positive
	Op    uint32 // the ordinal of the first key's deletion; the others follow in key order
}

// Write is one version that a request creates.
type Write struct {
	Key []byte // an addressed key
	// Version.Mod is Env.Self, Version.Op the ordinal of the write in its request: etcd's sub revision.
	Version storage.Version
	// PrevLease is the lease that the key was attached to before this write, 0 if none.
	PrevLease int64
	// Incarnation is that of the version's lease. Evaluation leaves it 0. It stays 0 if the key stays
	// attached to the same lease.
	Incarnation uint64
}

// Result is what a request does and how it is answered.
type Result struct {
	// Writes are in the order of their ordinals. A key can occur more than once, because etcd lets a txn put
	// a key and delete it as well. That is possible in two nested txns, or by a delete up to the end of the
	// keyspace. All but the last of these versions are Replaced.
	Writes []Write
	// SpanDeletes are deletions of whole spans, used if the State is a SpanDeleter. Their ordinals interleave with
	// those of Writes.
	SpanDeletes []SpanDelete
	// Response is a *pb.PutResponse, *pb.DeleteRangeResponse or *pb.TxnResponse. Its revisions are
	// provisional as far as Env's are; its header carries nothing but the revision.
	Response proto.Message
	// Mutates says that the request takes a revision: there are Writes or SpanDeletes.
	Mutates bool

	late []deferredRange
}

// Put evaluates a put that CheckPut has passed. Errors: rpctypes.ErrGRPCLeaseNotFound, ErrGRPCKeyNotFound,
// ErrGRPCNoSpace.
func Put(env *Env, r *pb.PutRequest) (Result, error) {
	if err := env.checkLease(r.Lease); err != nil {
		return Result{}, err
	}
	key := ids.UserKey(r.Key)
	if err := env.checkKey(key); err != nil {
		return Result{}, err
	}
	prev, ok, err := env.State.Latest(key, r.PrevKv || r.IgnoreValue)
	if err != nil {
		return Result{}, err
	}
	live := ok && !prev.Tombstone
	if !live && (r.IgnoreValue || r.IgnoreLease) {
		return Result{}, rpctypes.ErrGRPCKeyNotFound
	}
	if err := env.checkQuota(key, live); err != nil {
		return Result{}, err
	}
	// One allocation for everything that a put creates, except the key.
	b := &struct {
		resp   pb.PutResponse
		header pb.ResponseHeader
		writes [1]Write
	}{}
	b.writes[0] = putWrite(env.Self, key, r, &prev, live)
	b.header.Revision = int64(env.Self)
	b.resp.Header = &b.header
	if r.PrevKv && live {
		b.resp.PrevKv = keyValue(key, &prev)
	}
	return Result{Writes: b.writes[:], Response: &b.resp, Mutates: true}, nil
}

// DeleteRange evaluates a delete that CheckDelete has passed.
func DeleteRange(env *Env, r *pb.DeleteRangeRequest) (Result, error) {
	e := evaluator{env: env}
	resp, err := e.deleteRange(r)
	if err != nil {
		return Result{}, err
	}
	return e.result(resp), nil
}

// putWrite returns the version that a put creates, given the key's previous version. Its ordinal is set later.
func putWrite(self ids.Revision, key []byte, r *pb.PutRequest, prev *storage.Version, live bool) Write {
	w := Write{Key: key, Version: storage.Version{
		Mod: self, Create: self, Version: 1, Lease: r.Lease, Value: r.Value,
	}}
	if live {
		w.Version.Create, w.Version.Version = prev.Create, prev.Version+1
		w.PrevLease, w.Version.Lineage.Link = prev.Lease, prev.Lineage.Next(prev.Mod)
		if r.IgnoreValue {
			w.Version.Value = prev.Value
		}
		if r.IgnoreLease {
			w.Version.Lease = prev.Lease
		}
	} else if prev.Mod != self { // otherwise it replaces the request's own tombstone, which has a predecessor
		w.Version.Lineage.Link = lineage.First()
	}
	return w
}

// keyValue is a version as clients see it. The result aliases key and value.
func keyValue(key []byte, v *storage.Version) *mvccpb.KeyValue {
	return &mvccpb.KeyValue{
		Key:            ids.EtcdKey(key),
		CreateRevision: int64(v.Create),
		ModRevision:    int64(v.Mod),
		Version:        v.Version,
		Value:          v.Value,
		Lease:          v.Lease,
	}
}

func (env *Env) checkLease(id int64) error {
	if id != 0 && (env.LeaseExists == nil || !env.LeaseExists(id)) {
		return rpctypes.ErrGRPCLeaseNotFound
	}
	return nil
}

// checkQuota refuses a put that a prefix has no space for.
func (env *Env) checkQuota(key []byte, live bool) error {
	if full := quota.From(env.Full, key); len(full) > 0 && full[0].Refuses(key, live) {
		return rpctypes.ErrGRPCNoSpace
	}
	return nil
}

func (env *Env) checkKey(key []byte) error {
	if env.Span.Start != nil && !env.Span.Contains(key) {
		return &ids.WrongRangeError{}
	}
	return nil
}

func (env *Env) checkSpan(span ids.Span) error {
	if env.Span.Start != nil && !env.Span.Covers(span) {
		return &ids.WrongRangeError{}
	}
	return nil
}

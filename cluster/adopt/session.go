package adopt

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

// ErrNotFound is the error for an unknown name.
var ErrNotFound = errors.New("adoption not found")

var errSuperseded = errors.New("another pontoon adopt command has taken over")

// These keep batches within etcd's defaults for --max-request-bytes and --max-txn-ops.
const (
	txnBytesMax = 1 << 20
	branchOps   = 64
	txnOpsMax   = 16 * branchOps
)

// session is the ownership of an adoption, which lasts until the next takeover. After an error it must be closed,
// because its memory may be ahead of the destination.
type session struct {
	adopter  *Adopter
	rec      Record
	stored   Record
	revision int64 // of stored
	lastStep int64 // revision of the last step of a series
	spans    []gate.Span
	src, dst *store // src is nil until connect

	tenants []*pontoonpb.AuthTenant // that the adoption is bound to, by prefix

	events  feed // of the source
	audit   feed // of the destination
	scan    position
	queue   changeQueue
	settled int64            // a copy has the changes up to this revision of src, in order
	recheck *recheck         // nil unless a recopy is scanning
	hidden  bool             // all nodes enforce the PartialSetting
	changed map[string]int64 // keys that must be compared again, with their sizes in the source
	changes int              // counts the source's events
	leases  leaseTable
	backlog time.Duration // how long the last step took to apply the source's events
	opened  time.Time

	seriesKeysMax int // set once the destination's limits have rejected a series

	stoppedSource bool // rec.Alarm was raised or continued by this session
	alarmInFlight bool // its activation got no response

	reopenBy deadline // for undoing its own stop without the destination's answer
	reopened bool     // the source has confirmed that the stop is undone
	warned   bool     // the operator was told that clients may have moved before that

	outwaited []uint64 // the alarms whose cuts can no longer clear them without the destination's answer

	// These unguarded requests were sent after the last commit, so perhaps by a session that was already superseded.
	closing  bool
	granting []int64
}

// position is the progress of a copy or a comparison.
type position struct {
	cursor []byte
	done   bool
}

func (p position) passed(key []byte) bool { return p.done || bytes.Compare(key, p.cursor) < 0 }

// takeOver starts a session. No write of an earlier one succeeds after it.
func (a *Adopter) takeOver(ctx context.Context, name string) (*session, error) {
	resp, err := a.destination("").Txn(ctx, &pb.TxnRequest{
		Compare: []*pb.Compare{a.pins.guard(name)},
		Success: []*pb.RequestOp{putOp([]byte(ownerPrefix+name), nil, 0), getOp(RecordPrefix+name, 0), getOp(tenantsPrefix+name, 0)},
	})
	if err != nil {
		return nil, err
	} else if !resp.Succeeded {
		return nil, a.pins.notFound(name)
	}
	kv := found(resp.Responses[1])
	a.pins.pin(name, kv.CreateRevision)
	rec, err := DecodeRecord(kv)
	if err != nil {
		return nil, err
	}
	rec.Owner, rec.Yielded = resp.Header.Revision, false
	a.AddConsent(&rec.Spec)
	if now := time.Now(); rec.Raised.After(now) { // a clock that was ahead must not postpone the cut
		rec.Raised = now
	}
	s := &session{
		adopter: a, rec: rec, revision: kv.ModRevision, spans: rec.spans(), dst: a.destination(rec.As),
		changed: map[string]int64{}, scan: position{cursor: rec.Cursor}, settled: rec.settled(),
	}
	s.audit.store, s.events.confirms = s.dst, true
	s.events.reset(rec.Applied)
	if rec.Phase == Copying && rec.Cursor == nil {
		s.rec.Keys = 0
	}
	if err := s.loadTenants(ctx, kv, found(resp.Responses[2])); err != nil {
		return nil, err
	}
	if err := s.loadLeases(ctx); err != nil {
		return nil, err
	}
	// The commit comes last, because it proves that the leases are not those of a later session.
	if err := s.commit(ctx); err != nil {
		return nil, err
	}
	return s, nil
}

// connect reaches the source, and checks that it is the right cluster.
func (s *session) connect(ctx context.Context) (err error) {
	if s.src, err = s.adopter.source(ctx, &s.rec.Spec); err != nil {
		return err
	}
	s.events.store = s.src
	h, err := s.src.header(ctx, 0)
	if err != nil || h.ClusterId == s.rec.ClusterID {
		return err
	}
	return s.checkSource(ctx, h)
}

const aliveInterval = patience / 6

// keepAlive keeps a waiting adopter from taking over, however long the session goes without a commit.
func (s *session) keepAlive(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	dst, txn := s.dst, &pb.TxnRequest{
		Compare: []*pb.Compare{gate.Modified(ownerPrefix+s.rec.Name, pb.Compare_EQUAL, s.rec.Owner)},
		Success: []*pb.RequestOp{putOp([]byte(alivePrefix+s.rec.Name), nil, 0)},
	}
	var wg sync.WaitGroup
	wg.Go(func() {
		for clock.Sleep(ctx, aliveInterval) {
			_, _ = dst.Txn(ctx, txn) // a takeover is always safe
		}
	})
	return func() { cancel(); wg.Wait() }
}

func (s *session) close() {
	s.events.close()
	s.audit.close()
	s.queue.clear()
}

func (s *session) guards() []*pb.Compare {
	return []*pb.Compare{
		gate.Modified(ownerPrefix+s.rec.Name, pb.Compare_EQUAL, s.rec.Owner),
		gate.Modified(RecordPrefix+s.rec.Name, pb.Compare_EQUAL, s.revision),
	}
}

// commit stores the record, atomically with the operations.
func (s *session) commit(ctx context.Context, ops ...*pb.RequestOp) error {
	_, err := commitAll(ctx, []*session{s}, ops)
	return err
}

func commitAll(ctx context.Context, all []*session, ops []*pb.RequestOp) (*pb.TxnResponse, error) {
	if len(ops) > 0 {
		if err := all[0].checkSourceTenant(ctx); err != nil {
			return nil, err
		}
	}
	txn := &pb.TxnRequest{Failure: []*pb.RequestOp{getOp(RecordPrefix+all[0].rec.Name, 0)}}
	for _, s := range all {
		s.rec.Previous, s.rec.Updated = s.revision, time.Now()
		txn.Compare = append(txn.Compare, s.guards()...)
		txn.Success = append(txn.Success, putOp([]byte(RecordPrefix+s.rec.Name), encode(s.rec), 0))
	}
	if txn.Success = append(txn.Success, nest(ops)...); len(ops) > 1 && proto.Size(txn) > txnBytesMax {
		return nil, rpctypes.ErrGRPCRequestTooLarge
	}
	resp, err := all[0].send(ctx, txn)
	if err != nil {
		return nil, err
	}
	revision := resp.Header.Revision
	if !resp.Succeeded {
		stored := found(resp.Responses[0])
		if !bytes.Equal(stored.GetValue(), txn.Success[0].GetRequestPut().Value) {
			return nil, errSuperseded
		}
		revision = stored.ModRevision
	}
	for _, s := range all {
		s.rec.stamp(revision)
		s.stored, s.revision, s.closing, s.granting = s.rec, revision, false, nil
	}
	return resp, nil
}

// nest groups operations into nested transactions, which multiplies --max-txn-ops. Only one guarded transaction can
// be in flight, so its size determines the speed of the copy.
func nest(ops []*pb.RequestOp) (groups []*pb.RequestOp) {
	if len(ops) <= branchOps {
		return ops
	}
	for group := range slices.Chunk(ops, branchOps) {
		groups = append(groups, gate.TxnOp(&pb.TxnRequest{Success: group}))
	}
	return groups
}

// write commits operations on distinct keys, in as many transactions as they need.
func (s *session) write(ctx context.Context, ops []*pb.RequestOp) error {
	return withRemedy(inBatches(ops, txnOpsMax, func(batch []*pb.RequestOp) error { return s.commit(ctx, batch...) }))
}

// withRemedy explains the error of a write.
func withRemedy(err error) error {
	switch {
	case errors.Is(err, rpctypes.ErrGRPCNoSpace):
		return fmt.Errorf("%w: raise the quota or add disk space, and repeat the command", err)
	case tooLarge(err) && !transient(err):
		return fmt.Errorf("%w: raise its --max-request-bytes, and repeat the command", err)
	}
	return err
}

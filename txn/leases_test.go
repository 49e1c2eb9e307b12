package txn

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/storage"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

// worldLeases is what the world knows of leases. The bounds of its ranges do not move.
type worldLeases struct {
	alive map[int64]uint64     // incarnations of leases that are not marked: a range may register
	regs  map[string]uint64    // by range and lease
	index map[string]leasedKey // the lease to which each key is attached
	// The checks use these:
	attached []attachment
	revoked  map[uint64]map[ids.Revision]bool // when keys of an incarnation were deleted by its revocation
	revoking map[ids.Attempt]uint64
}

type leasedKey struct {
	id          int64
	incarnation uint64
}

// attachment is a version with a lease.
type attachment struct {
	leasedKey
	key      string
	mod, end ids.Revision // end: 0 as long as it is the newest
}

func newWorldLeases() *worldLeases {
	return &worldLeases{
		alive: map[int64]uint64{}, regs: map[string]uint64{}, index: map[string]leasedKey{},
		revoked: map[uint64]map[ids.Revision]bool{}, revoking: map[ids.Attempt]uint64{},
	}
}

// startOf returns a key of the range that a Prepare is for.
func startOf(p *pontoonpb.PrepareRequest) []byte {
	if p.Revoke != nil {
		return p.RevokeSpan.Start
	}
	return p.Locks[0].Span.Start
}

type worldLeasePart struct {
	locks  []*pontoonpb.TxnLock
	absent []int64
	found  *pontoonpb.Observation
}

func (w *world) regLocked(key []byte, id int64) string {
	_, span := owner(w.bounds, key)
	return fmt.Sprintf("%s|%d", span.Start, id)
}

// leaseLockLocked returns the lock of a lease in a range. It locks a key that no client uses.
func (w *world) leaseLockLocked(key []byte, id int64, exclusive bool) *pontoonpb.TxnLock {
	_, span := owner(w.bounds, key)
	k := append(slices.Clone(span.Start), fmt.Sprintf("\x00lease %d", id)...)
	return &pontoonpb.TxnLock{Span: wire.SpanToProto(ids.Span{Start: k, End: ids.Next(k)}), Exclusive: exclusive}
}

func (w *world) leasePartLocked(r *pontoonpb.PrepareRequest) (part worldLeasePart) {
	if w.leases == nil {
		part.absent = r.Attach
		return part
	}
	for _, id := range r.Attach {
		reg := w.regLocked(startOf(r), id)
		inc, alive := w.leases.alive[id]
		if alive && w.leases.regs[reg] == 0 {
			w.leases.regs[reg] = inc
		}
		if w.leases.regs[reg] == 0 {
			part.absent = append(part.absent, id)
			continue
		}
		part.locks = append(part.locks, w.leaseLockLocked(startOf(r), id, false))
	}
	if r.Revoke != nil {
		w.leases.revoking[wire.AttemptFromProto(r.Attempt)] = r.Revoke.Incarnation
		part = w.revocationLocked(r.Revoke, wire.SpanFromProto(r.RevokeSpan))
	}
	return part
}

func (w *world) revocationLocked(name *pontoonpb.LeaseName, span ids.Span) (part worldLeasePart) {
	part.found = &pontoonpb.Observation{}
	part.locks = append(part.locks, w.leaseLockLocked(span.Start, name.Id, true))
	for _, key := range slices.Sorted(maps.Keys(w.leases.index)) {
		if w.leases.index[key] != (leasedKey{name.Id, name.Incarnation}) || !span.Contains([]byte(key)) {
			continue
		}
		part.found.Count++
		part.found.Records = append(part.found.Records, &pontoonpb.Record{Key: []byte(key), Lease: name.Id})
		single := ids.Span{Start: []byte(key), End: ids.Next([]byte(key))}
		part.locks = append(part.locks, &pontoonpb.TxnLock{Span: wire.SpanToProto(single), Exclusive: true})
	}
	return part
}

// dropLocked drops the registrations under a lock of a revocation.
func (w *world) dropLocked(l *lock) {
	if l.revoke != nil {
		w.dropRegLocked(l.span.Start, l.revoke)
	}
}

func (w *world) dropRegLocked(key []byte, name *pontoonpb.LeaseName) {
	if reg := w.regLocked(key, name.Id); w.leases.regs[reg] == name.Incarnation {
		delete(w.leases.regs, reg)
	}
}

func (w *world) revokeHereLocked(r *pontoonpb.RevokeHereRequest, done func(proto.Message, error)) {
	name, span := &pontoonpb.LeaseName{Id: r.Id, Incarnation: r.Incarnation}, wire.SpanFromProto(r.Span)
	relock := func() []*pontoonpb.TxnLock { return w.revocationLocked(name, span).locks }
	w.waitLocked(&waiter{
		age: ids.Age{Revision: w.current, Node: 1 << 60}, locks: relock(), relock: relock,
		refuse: func(error) { done(nil, &ids.NotAppendedError{Reason: "waited too long"}) },
		grant: func() {
			found := w.revocationLocked(name, span).found.Records
			if len(found) > 0 {
				w.current++
			}
			w.leases.revoking[ids.Attempt{}] = r.Incarnation
			for i, rec := range found {
				w.writeLocked(ids.Attempt{}, string(rec.Key), storage.Version{Mod: w.current, Tombstone: true, Op: uint32(i)})
			}
			w.dropRegLocked(span.Start, name)
			done(&pontoonpb.RevokeHereReply{Revision: int64(w.current), Deleted: int64(len(found))}, nil)
		},
	})
}

// leaseWriteLocked updates the index, and checks writes that end an attachment.
func (w *world) leaseWriteLocked(a ids.Attempt, key string, v storage.Version) {
	ls := w.leases
	if ls == nil {
		return
	}
	old, attached := ls.index[key]
	if inc, revocation := ls.revoking[a]; revocation {
		if !attached || old.incarnation != inc {
			w.failLocked("%v deletes %q, which is attached to %+v, not to incarnation %d", a, key, old, inc)
		}
		if ls.revoked[inc] == nil {
			ls.revoked[inc] = map[ids.Revision]bool{}
		}
		ls.revoked[inc][v.Mod] = true
	}
	for i := range ls.attached {
		if at := &ls.attached[i]; at.key == key && at.end == 0 {
			at.end = v.Mod
		}
	}
	delete(ls.index, key)
	if v.Lease == 0 || v.Tombstone {
		return
	}
	inc := ls.regs[w.regLocked([]byte(key), v.Lease)]
	if inc == 0 {
		w.failLocked("%v attaches %q to lease %d without a registration", a, key, v.Lease)
	}
	ls.index[key] = leasedKey{v.Lease, inc}
	ls.attached = append(ls.attached, attachment{leasedKey: ls.index[key], key: key, mod: v.Mod})
}

// leaseSchedule runs clients that attach keys while leases are granted and revoked. It returns what was
// wrong.
func leaseSchedule(t *testing.T, f faults, seed uint64) (wrong []string) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(seed, f, 3, "f", "m", "t")
		w.leases = newWorldLeases()
		over := make(chan struct{})
		var ticking, clients sync.WaitGroup
		ticking.Go(func() {
			for n := 1; ; n++ {
				select {
				case <-over:
					return
				case <-time.After(10 * time.Millisecond):
					w.tick(n)
				}
			}
		})
		for c := range 5 {
			clients.Go(func() { w.attachKeys(rand.New(rand.NewPCG(seed, uint64(c)))) })
		}
		for id := range int64(2) {
			clients.Go(func() { w.grantAndRevoke(1+id, rand.New(rand.NewPCG(seed, uint64(100+id)))) })
		}
		clients.Wait()
		w.mu.Lock()
		w.faults = faults{}
		w.mu.Unlock()
		time.Sleep(60 * time.Second)
		close(over)
		ticking.Wait()
		wrong = append(w.wrong, w.leftovers()...)
		for _, n := range w.nodes {
			if err := n.svc.Close(); err != nil {
				wrong = append(wrong, err.Error())
			}
		}
		for inc, at := range w.leases.revoked {
			if len(at) > 1 {
				wrong = append(wrong, fmt.Sprintf("the keys of incarnation %d were revoked at %v", inc, at))
			}
		}
		for key, at := range w.leases.index {
			if w.leases.alive[at.id] != at.incarnation {
				wrong = append(wrong, fmt.Sprintf("%q outlives its lease %+v", key, at))
			}
		}
	})
	return wrong
}

// attachKeys executes transactions over several ranges that attach or detach keys.
func (w *world) attachKeys(rnd *rand.Rand) {
	for range 12 {
		r := &pb.TxnRequest{}
		used := map[string]bool{}
		for range 1 + rnd.IntN(3) {
			k := key(rnd)
			if used[string(k)] {
				continue
			}
			used[string(k)] = true
			put := &pb.PutRequest{Key: k, Value: []byte("v"), Lease: rnd.Int64N(3)}
			r.Success = append(r.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
		}
		w.mu.Lock()
		n := w.nodes[ids.NodeID(1+rnd.IntN(len(w.nodes)))]
		w.mu.Unlock()
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		_, _ = n.svc.Execute(ctx, r, eval.TxnSpans(r))
		cancel()
		time.Sleep(time.Duration(rnd.IntN(30)) * time.Millisecond)
	}
}

// grantAndRevoke grants a lease and revokes it after a while, again and again. Each revocation is repeated
// until it is known to be complete.
func (w *world) grantAndRevoke(id int64, rnd *rand.Rand) {
	for round := range uint64(5) {
		inc := uint64(id)*100 + round
		w.mu.Lock()
		w.leases.alive[id] = inc
		w.mu.Unlock()
		time.Sleep(time.Duration(rnd.IntN(150)) * time.Millisecond)
		w.mu.Lock()
		delete(w.leases.alive, id)
		var spans []ids.Span
		for i := range w.bounds {
			_, span := owner(w.bounds, w.bounds[i])
			if w.leases.regs[w.regLocked(span.Start, id)] == inc {
				spans = append(spans, span)
			}
		}
		w.mu.Unlock()
		for done := false; !done; {
			w.mu.Lock()
			n := w.nodes[ids.NodeID(1+rnd.IntN(len(w.nodes)))]
			w.mu.Unlock()
			ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
			rev, _, err := n.svc.Revoke(ctx, id, inc, spans)
			cancel()
			w.mu.Lock()
			if done = err == nil && !n.dead; done {
				w.judgeRevokedLocked(inc, rev)
			}
			w.mu.Unlock()
			time.Sleep(10 * time.Millisecond)
		}
	}
}

// judgeRevokedLocked checks the end of a revocation: each key that is still attached is about to be deleted,
// at the revocation's revision.
func (w *world) judgeRevokedLocked(inc uint64, rev ids.Revision) {
	for _, at := range w.leases.attached {
		if at.incarnation == inc && at.end > rev {
			w.failLocked("%q@%d ended at %d, its lease %d had gone by %d", at.key, at.mod, at.end, inc, rev)
		}
		if at.incarnation != inc || at.end != 0 {
			continue
		}
		locked := slices.ContainsFunc(w.locks, func(l *lock) bool {
			d := w.decided[l.attempt]
			return l.span.Contains([]byte(at.key)) && d.commit && d.revision <= rev
		})
		if !locked {
			w.failLocked("%q@%d outlives its lease %d, gone by %d", at.key, at.mod, inc, rev)
		}
	}
}

//longtest:long -txn.seeds=3
//longtest:search
func TestRevokeSchedules(t *testing.T) {
	seeds := longtest.Pick(1, 5**seedsFlag)
	if testing.Short() {
		seeds = min(seeds, 8)
	}
	for _, p := range profiles {
		t.Run(p.name, func(t *testing.T) {
			f := p.faults
			f.restless = false
			for seed := range longtest.Seeds(seeds) {
				if *seedFlag != 0 {
					seed = *seedFlag
				}
				if wrong := leaseSchedule(t, f, seed); len(wrong) > 0 {
					t.Fatalf("seed %d: %s", seed, wrong)
				}
			}
		})
	}
}

// TestRevoke checks that the keys of several ranges are deleted at one revision. Keys of one range are
// deleted without a transaction, and a lease without keys takes no revision. A transaction gets the error
// that a lease does not exist only if it would put a key with that lease.
func TestRevoke(t *testing.T) {
	quiet(t, nil, func(t *testing.T, w *world) {
		w.leases = newWorldLeases()
		w.leases.alive[7] = 1
		put := func(key string, lease int64) *pb.RequestOp {
			return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{
				RequestPut: &pb.PutRequest{Key: []byte(key), Value: []byte("v"), Lease: lease}}}
		}
		both := &pb.TxnRequest{Success: []*pb.RequestOp{put("b", 7), put("q", 7)}}
		if _, err := execute(t.Context(), w, 1, both); err != nil {
			t.Fatal(err)
		}
		_, left := owner(w.bounds, ids.UserKey([]byte("b")))
		_, right := owner(w.bounds, ids.UserKey([]byte("q")))
		svc := w.nodes[1].svc
		delete(w.leases.alive, 7)
		rev, n, err := svc.Revoke(t.Context(), 7, 1, []ids.Span{left, right})
		if err != nil || n != 2 || rev != 3 {
			t.Errorf("revoked %d keys at %d: %v", n, rev, err)
		}
		if rev, n, err = svc.Revoke(t.Context(), 7, 1, []ids.Span{left, right}); err != nil || n != 0 || rev != 3 {
			t.Errorf("again: %d keys at %d: %v", n, rev, err)
		}
		if rev, n, err = svc.Revoke(t.Context(), 7, 1, []ids.Span{right}); err != nil || n != 0 || rev != 3 {
			t.Errorf("one range: %d keys at %d: %v", n, rev, err)
		}
		if rev, n, err = svc.Revoke(t.Context(), 7, 1, nil); err != nil || n != 0 || rev != 3 {
			t.Errorf("nowhere: %d keys at %d: %v", n, rev, err)
		}
		time.Sleep(time.Second)
		if len(w.history) != 4 || len(w.leases.regs) > 0 {
			t.Errorf("%d events, registrations %v", len(w.history), w.leases.regs)
		}
		if _, err := execute(t.Context(), w, 1, both); !errors.Is(err, rpctypes.ErrGRPCLeaseNotFound) {
			t.Errorf("attached to a lease that is gone: %v", err)
		}
		other := &pb.TxnRequest{Success: []*pb.RequestOp{put("b", 0), put("q", 0)}, Failure: both.Success}
		if _, err := execute(t.Context(), w, 1, other); err != nil {
			t.Errorf("a lease of the branch that is not taken: %v", err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if _, _, err := svc.Revoke(ctx, 7, 1, []ids.Span{left, right}); !errors.Is(err, context.Canceled) {
			t.Errorf("cancelled: %v", err)
		}
	})
}

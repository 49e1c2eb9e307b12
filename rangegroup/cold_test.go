package rangegroup

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/diskread"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

// fakeDisk runs cold reads when the test says so, or at random if it has a source of chance.
type fakeDisk struct {
	cold, overloaded bool
	chance           *rand.Rand
	jobs             [][]func() // the remaining reads of each, and its completion
}

func diskOf(h *Host) *fakeDisk { return h.pipelines.Disk.(*fakeDisk) }

// Cold may change within one evaluation.
func (d *fakeDisk) Cold() bool                    { return d.cold || d.chance != nil && d.chance.IntN(2) == 0 }
func (d *fakeDisk) Overloaded(diskread.Flow) bool { return d.overloaded }

func (d *fakeDisk) Go(f diskread.Flow, n int, read func(int), done func()) bool {
	if d.chance != nil && f.Class == diskread.Replication {
		return false // the models apply entries when they commit them
	}
	var job []func()
	for i := range n {
		job = append(job, func() { read(i) })
	}
	d.jobs = append(d.jobs, append(job, done))
	return true
}

func (d *fakeDisk) step() {
	for d.chance != nil && len(d.jobs) > 0 && d.chance.IntN(4) > 0 {
		i := d.chance.IntN(len(d.jobs))
		d.jobs[i][0]()
		if d.jobs[i] = d.jobs[i][1:]; len(d.jobs[i]) == 0 {
			d.jobs = slices.Delete(d.jobs, i, i+1)
		}
	}
}

// read runs the reads of the only job, and returns its completion.
func (d *fakeDisk) read(t *testing.T) (done func()) {
	t.Helper()
	if len(d.jobs) != 1 {
		t.Fatalf("%d jobs wait for the disk, expected 1", len(d.jobs))
	}
	job := d.jobs[0]
	d.jobs = nil
	for _, read := range job[:len(job)-1] {
		read()
	}
	return job[len(job)-1]
}

//longtest:long
//longtest:search -rangegroup.seeds=100
func TestModelsOnColdDisks(t *testing.T) {
	for n := range seedsOf(40, 5) {
		seed := 1 + longtest.FirstSeed() + n
		chance := rand.New(rand.NewPCG(seed, 0))
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			plain, txns, leases := newPipelineWorld(t, int64(seed)), newTxnSim(t, seed), newLeaseSim(t, seed)
			diskOf(plain.h).chance = chance
			for _, sr := range slices.Concat(txns.ranges, leases.ranges) {
				for _, r := range sr.replicas {
					diskOf(r.host).chance = chance
				}
			}
			if v := plain.run(400) + txns.run(1500) + leases.run(2500); v != "" {
				t.Fatal(v)
			}
		})
	}
}

// coldWorld is a stepWorld whose tests use range 4, and control the disk of its leader.
type coldWorld struct {
	*stepWorld
	disk *fakeDisk
}

func newColdWorld(t *testing.T) coldWorld {
	w := newStepWorld(t)
	w.do(4, putOf("m", "old"))
	return coldWorld{w, diskOf(w.ranges[1].leader().host)}
}

// park starts a request and reads its keys. It continues, on a cold disk, when resume is called.
func (w coldWorld) park(op proto.Message) (p *pending, resume func()) {
	w.disk.cold = true
	p = w.begins(4, op)
	done := w.disk.read(w.t)
	w.disk.cold = false
	return p, func() {
		w.disk.cold = true
		done()
		w.pump()
	}
}

// prepareDeletion locks all keys, and returns the Resolve that deletes them.
func (w coldWorld) prepareDeletion() *pontoonpb.ResolveRequest {
	all := wire.SpanToProto(w.ranges[1].span)
	op := prepareOf(1, 1, true, "m")
	op.Locks[0].Span = all
	w.do(4, op)
	return &pontoonpb.ResolveRequest{
		Attempt: attempt(1), Span: all, Commit: true, Revision: int64(headerOf(w.do(3, putOf("a", "takes a revision")))),
		Effects: &pontoonpb.Effects{Span: all, Deletes: []*pontoonpb.SpanDelete{{Span: all, Count: 1}}},
	}
}

func TestColdReadSeesLaterWrite(t *testing.T) {
	w := newColdWorld(t)
	p, resume := w.park(&pb.PutRequest{Key: []byte("m"), PrevKv: true})
	w.do(4, putOf("m", "new"))
	resume()
	if prev := w.answered(p).(*pb.PutResponse).PrevKv; string(prev.Value) != "new" || prev.Version != 2 {
		t.Errorf("the put replaced %v", prev)
	}
}

func TestColdReadSeesLaterSpanDeletion(t *testing.T) {
	w := newColdWorld(t)
	p, resume := w.park(&pb.PutRequest{Key: []byte("m"), PrevKv: true})
	w.do(4, w.prepareDeletion())
	resume()
	if prev := w.answered(p).(*pb.PutResponse).PrevKv; prev != nil {
		t.Errorf("the put replaced %v", prev)
	}
}

func TestColdSpanDeletionReadsAhead(t *testing.T) {
	w := newColdWorld(t)
	p, resume := w.park(w.prepareDeletion()) // to find the end of the piece
	resume()
	if w.value(4, "m") == "" {
		t.Fatal("the entry was applied before its keys were read")
	}
	w.disk.read(t)()
	w.pump()
	if w.answered(p); w.value(4, "m") != "" {
		t.Error("the key was not deleted")
	}
}

func TestOvertakenPrepareIsRejected(t *testing.T) {
	for _, op := range []proto.Message{resolveOf(2, "m", 0), &pontoonpb.YieldRequest{Attempt: attempt(2)}} {
		w := newColdWorld(t)
		w.prepared(4, 1, "m")
		p, resume := w.park(prepareOf(2, 2, true, "m"))
		w.do(4, op)
		resume()
		if reply := w.answered(p).(*pontoonpb.PrepareReply); !reply.Refused {
			t.Errorf("after %T: %v", op, reply)
		}
	}
}

func TestYieldSparesColdPrepareThatNeedNotWait(t *testing.T) {
	w := newColdWorld(t)
	p, resume := w.park(prepareOf(2, 2, true, "m"))
	w.do(4, &pontoonpb.YieldRequest{Attempt: attempt(2)})
	resume()
	if reply := w.answered(p).(*pontoonpb.PrepareReply); reply.Refused {
		t.Error(reply)
	}
}

func TestWaiterThatTurnsColdPassesItsLocksOn(t *testing.T) {
	w := newColdWorld(t)
	w.prepared(4, 1, "m")
	first := w.begins(4, prepareOf(2, 0, true, "m"))
	second, resume := w.park(putOf("m", "new"))
	resume()
	w.do(4, resolveOf(1, "m", 0))
	w.answered(second) // it has kept its reads while it waited
	w.disk.read(t)()
	w.pump()
	w.answered(first)
}

func TestColdRequestEndsWithItsTerm(t *testing.T) {
	w := newColdWorld(t)
	p, resume := w.park(putOf("m", "new"))
	r := w.ranges[1].leader()
	if r.idle() {
		t.Error("the range may sleep")
	}
	r.fence(r.notLeader())
	if resume(); p.answers != 1 || !ids.Retryable(p.err) {
		t.Errorf("%d responses, error %v", p.answers, p.err)
	}
}

func TestColdRequestIsDroppedWithItsClient(t *testing.T) {
	w := newColdWorld(t)
	w.disk.cold = true
	var got error
	r := w.ranges[1].leader()
	p := r.propose(putOf("m", "new"), 1, func(_ proto.Message, err error) { got = err })
	ctx, cancel := context.WithCancel(t.Context())
	p.Context = ctx
	r.inbox.pushWrite(p)
	w.pump()
	cancel()
	w.disk.read(t)()
	if w.pump(); !errors.As(got, new(*ids.NotAppendedError)) || !r.idle() {
		t.Errorf("error %v, idle %v", got, r.idle())
	}
}

func TestOverloadedDiskRejectsOnlyNewWork(t *testing.T) {
	w := newColdWorld(t)
	w.prepared(4, 1, "m")
	w.disk.cold, w.disk.overloaded = true, true
	for _, op := range []proto.Message{putOf("n", "new"), prepareOf(2, 2, true, "n")} {
		if p := w.begins(4, op); !errors.Is(p.err, rpctypes.ErrGRPCRequestTooManyRequests) {
			t.Errorf("%T: %v", op, p.err)
		}
	}
	w.do(4, resolveOf(1, "m", 0))
}

func TestTurnIsBounded(t *testing.T) {
	w := newPipelineWorld(t, 1)
	handled := 0
	var again func(*Replica)
	again = func(r *Replica) {
		w.h.wait(time.Millisecond)
		if handled++; handled < 100 {
			r.inbox.push(event{run: again})
		}
	}
	again(w.r)
	if w.r.process(w.g); handled > 20 || !w.g.scheduled.Load() {
		t.Errorf("one turn took %d ms; the next is scheduled: %v", handled, w.g.scheduled.Load())
	}
}

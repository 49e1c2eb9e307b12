package rangegroup

import (
	"errors"
	"math/rand"
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/pipeline"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// unprovenSequencer delivers responses with pending proofs, which the test ends.
type unprovenSequencer struct {
	Sequencer
	proofs []*vouch.Proof
}

// withoutProofs makes the responses for a host's pipelines unproven from now on.
func withoutProofs(h *Host) *unprovenSequencer {
	s := &unprovenSequencer{Sequencer: h.pipelines.Sequencer}
	h.pipelines.Sequencer = s
	return s
}

func (s *unprovenSequencer) Join(j Join) {
	done := j.Done
	j.Done = func(a Answer) {
		if a.Err == nil {
			a.Proof = s.begin()
		}
		done(a)
	}
	s.Sequencer.Join(j)
}

func (s *unprovenSequencer) begin() *vouch.Proof {
	p := vouch.NewProof(&vouch.Authority{Term: 7, Others: []vouch.Voter{{Replica: 9, Node: 9}}})
	s.proofs = append(s.proofs, p)
	return p
}

// end ends the proof at position i among the pending ones.
func (s *unprovenSequencer) end(i int, proven bool) {
	p := s.proofs[i]
	if s.proofs = slices.Delete(s.proofs, i, i+1); proven {
		p.Promised(9, 7)
	}
	p.Fail()
}

// endAny ends a random pending proof, mostly with success.
func (s *unprovenSequencer) endAny(intN func(int) int) {
	if len(s.proofs) > 0 {
		s.end(intN(len(s.proofs)), intN(8) > 0)
	}
}

// restore proves what is pending, and makes later responses proven.
func (s *unprovenSequencer) restore(h *Host) {
	for h.pipelines.Sequencer = s.Sequencer; len(s.proofs) > 0; {
		s.end(0, true)
	}
}

// unprovenWorld is a leader whose sequencer has become unproven.
type unprovenWorld struct {
	*pipelineWorld
	unproven *unprovenSequencer
}

func newUnprovenWorld(t *testing.T, registered bool) unprovenWorld {
	w := newFeedWorld(t, 1)
	w.elect()
	if w.commitSome(1); registered {
		w.confirm()
		w.settle()
	}
	return unprovenWorld{w, withoutProofs(w.h)}
}

// exchange lets the waiting requests get their responses, and commits what is appended.
func (w unprovenWorld) exchange() {
	w.r.process(w.g)
	w.seq.answer(nil, 8)
	w.r.process(w.g)
	w.commitSome(8)
}

func (w unprovenWorld) endProof(proven bool) {
	w.unproven.end(0, proven)
	w.r.process(w.g)
	w.commitSome(8)
}

type pendingRequest struct {
	done  bool
	resp  proto.Message
	claim Claim
	err   error
}

func (w unprovenWorld) send(op proto.Message) *pendingRequest {
	r := &pendingRequest{}
	w.r.inbox.pushWrite(w.r.propose(op, 1, func(m proto.Message, err error) { r.done, r.resp, r.err = true, m, err }))
	return r
}

func (w unprovenWorld) read(unproven bool) *pendingRequest {
	r := &pendingRequest{}
	w.r.inbox.push(event{confirm: &pipeline.Confirmation{
		Generation: 1, Unproven: unproven, Done: func(c Claim, err error) { r.done, r.claim, r.err = true, c, err },
	}})
	return r
}

func TestUnprovenClaim(t *testing.T) {
	w := newUnprovenWorld(t, true)
	reader, watcher := w.read(false), w.read(true)
	if w.exchange(); reader.done || !watcher.done || watcher.claim.Unproven == nil {
		t.Fatalf("before the proof: reader %+v, watcher %+v", reader, watcher)
	}
	if w.endProof(false); reader.done {
		t.Fatalf("after a failed proof: %+v", reader)
	}
	w.exchange()
	index := w.g.last()
	w.send(putOf("a", "1"))
	w.exchange()
	w.unproven.end(1, true)
	if w.exchange(); w.g.last() == index {
		t.Fatal("a claim that waits for its proof holds up a proven write")
	}
	if w.endProof(true); !reader.done || reader.claim.Unproven != nil || reader.claim.Index != index {
		t.Fatalf("after the proof: %+v, want index %d", reader, index)
	}
}

// A claim covers the earlier revisions of its range, so it waits behind their proof.
func TestUnprovenWrite(t *testing.T) {
	w := newUnprovenWorld(t, true)
	index, put := w.g.last(), w.send(putOf("a", "1"))
	w.exchange()
	watcher := w.read(true)
	if w.exchange(); w.g.last() != index || watcher.done {
		t.Fatalf("before the proof: %d entries appended, claim %+v", w.g.last()-index, watcher)
	}
	if w.endProof(true); !put.done || watcher.claim.Index != index+1 {
		t.Fatalf("after the proof: put %+v, claim %+v", put, watcher)
	}
}

func TestUnprovenFailedCompare(t *testing.T) {
	for _, proven := range []bool{true, false} {
		w := newUnprovenWorld(t, true)
		txn := w.send(&pb.TxnRequest{Compare: []*pb.Compare{{
			Key: []byte("a"), Target: pb.Compare_VERSION, TargetUnion: &pb.Compare_Version{Version: 1},
		}}})
		w.exchange()
		put := w.send(putOf("b", "1"))
		w.exchange()
		w.unproven.end(1, true)
		if w.exchange(); txn.done || !put.done {
			t.Fatalf("before its proof: Txn %+v, the put behind it %+v", txn, put)
		}
		var rejected *ids.NotAppendedError
		if w.endProof(proven); !txn.done || errors.As(txn.err, &rejected) == proven {
			t.Fatalf("proven %v: %+v", proven, txn)
		}
	}
}

// A new leader must not split its range or expire leases on the word of a deposed sequencer.
func TestUnprovenRegistration(t *testing.T) {
	w := newUnprovenWorld(t, false)
	for _, proven := range []bool{false, true} {
		w.read(true)
		if w.exchange(); w.r.lead.pipeline.Drained() {
			t.Fatal("registered before the proof")
		}
		if w.endProof(proven); w.r.lead.pipeline.Drained() != proven {
			t.Fatalf("registered: %v after a proof that succeeded: %v", !proven, proven)
		}
	}
}

// A leader whose registration waits for its proof does not ask again, or its worker would spin.
func TestUnprovenRegistrationAsksOnce(t *testing.T) {
	w := newUnprovenWorld(t, false)
	for range 3 {
		w.r.lead.pipeline.Register()
		w.exchange()
	}
	if n := len(w.unproven.proofs); n != 1 {
		t.Fatalf("%d exchanges", n)
	}
}

// A deposed sequencer numbers a Commit below its bound. The pipeline gives up the proof, and tries again.
func TestUnprovenRevisionBelowBound(t *testing.T) {
	w := newUnprovenWorld(t, true)
	key := ids.UserKey([]byte("a"))
	prepare := w.send(&pontoonpb.PrepareRequest{Attempt: attempt(1), Anchor: key, Locks: []*pontoonpb.TxnLock{exclusiveLock(key)}})
	w.exchange()
	commit := w.send(&pontoonpb.CommitRequest{
		Attempt: attempt(1), Anchor: key, Token: prepare.resp.(*pontoonpb.PrepareReply).Token, Floor: 1001,
	})
	if w.exchange(); commit.done || w.unproven.proofs[0].State() != vouch.Failed {
		t.Fatalf("Commit %+v, proof state %d", commit, w.unproven.proofs[0].State())
	}
	w.seq.current = 1001
	w.exchange()
	w.unproven.restore(w.h)
	w.settle()
	if reply, _ := commit.resp.(*pontoonpb.CommitReply); reply.GetRevision() <= 1001 {
		t.Fatalf("with the successor: %+v", commit)
	}
}

// The schedules of the pipeline's model, with proofs that end late, out of order, or in failure.
//
//longtest:long
//longtest:search -rangegroup.seeds=100
func TestUnprovenModel(t *testing.T) {
	for seed := range longtest.Seeds(int64(seedsOf(60, 10))) {
		w, rng := newPipelineWorld(t, seed), rand.New(rand.NewSource(seed))
		unproven := withoutProofs(w.h)
		w.elect()
		for range 400 {
			if w.step(); rng.Intn(6) == 0 {
				unproven.endAny(rng.Intn)
			}
		}
		w.seq.answer(nil, 1<<20)
		unproven.restore(w.h)
		if w.settle(); w.fail == "" {
			w.judge()
		}
		if w.fail != "" {
			t.Fatalf("seed %d: %s", seed, w.fail)
		}
	}
}

package snapshot

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

const rangeMiB = 6

// pair is a sender with a rate of 1 MiB/s and the ranges 3 to 5, and a receiver with a disk of 100 MiB.
type pair struct {
	*Sender
	receiver *Receiver
	free     atomic.Uint64
}

func newPair(t *testing.T) *pair {
	p, net, source := &pair{}, simnet.New(simnet.Options{Seed: 1}), newEnv(t)
	p.free.Store(100 << 20)
	b, w, random := source.Engine.NewBatch(), storage.NewWriteSet(), rand.NewChaCha8([32]byte{})
	defer b.Close()
	for id := ids.RangeID(3); id <= 5; id++ {
		key := func(id ids.RangeID, i int) []byte { return ids.UserKey(fmt.Appendf(nil, "%d/%03d", id, i)) }
		s := testState()
		s.Descriptor.ID, s.Descriptor.Span = id, ids.Span{Start: key(id, 0), End: key(id+1, 0)}
		b.CreateRange(s)
		for i := range 16 * rangeMiB {
			value := make([]byte, 64<<10)
			_, _ = random.Read(value)
			w.PutVersion(key(id, i), &storage.Version{Mod: 9, Create: 9, Version: 1, Value: value})
		}
	}
	target := newEnvOn(t, func() (uint64, uint64, error) { return p.free.Load(), 100 << 20, nil })
	p.receiver = NewReceiver(target, func(*Header) (func(*storage.Import) error, error) { return (*storage.Import).Abort, nil },
		func(ids.NodeID) bool { return true })
	from, to := net.Join(1, 1), net.Join(2, 1)
	to.Handle(transport.MethodSnapshot, p.receiver.Handle)
	if err := errors.Join(b.ApplyWrites(w.Bytes()), b.Commit(true), source.Engine.Flush(), from.Start(), to.Start()); err != nil {
		t.Fatal(err)
	}
	p.Sender = NewSender(source, from, 1<<20)
	var running sync.WaitGroup
	running.Go(func() { p.Run(t.Context()) })
	t.Cleanup(func() { running.Wait(); p.receiver.Close(); from.Close(); to.Close(); net.Close() })
	return p
}

// start queues a leader's snapshot.
func (p *pair) start(job Job) <-chan error {
	done, ok := make(chan error, 1), func() error { return nil }
	job.From, job.To, job.Node, job.Term, job.Wanted, job.Sound = 1, 2, 2, 7, ok, ok
	job.Done = func(err error) { done <- err }
	if err := p.Enqueue(job); err != nil {
		done <- err
	}
	return done
}

// cramped returns the replicas that the receiver has given up.
func (p *pair) cramped() map[ids.RangeID]ids.ReplicaID {
	all := map[ids.RangeID]ids.ReplicaID{}
	for _, r := range p.receiver.Refusals() {
		if r.Lasting() {
			all[r.Range] = r.Replica
		}
	}
	return all
}

// TestOnlyQuorumMayUseReserve: even that leaves the engine its working space. A refusal says how much is missing.
func TestOnlyQuorumMayUseReserve(t *testing.T) {
	longtest.SlowUnderRace(t)
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		working := uint64(p.receiver.env.Engine.IO.WorkingBytes)
		if working < 1<<20 || working > 4<<20 {
			t.Fatalf("the engine works with %d bytes, of a reserve of 5 MiB", working)
		}
		p.free.Store(working + (rangeMiB-1)<<20)
		if err := <-p.start(Job{Range: 3, ForQuorum: true}); err == nil || !LacksSpace(err) {
			t.Fatalf("a snapshot that needs the working space: %v", err)
		}
		synctest.Wait()
		refusals := p.receiver.Refusals()
		if len(refusals) != 1 || refusals[0].Lasting() {
			t.Fatalf("the refusals are %+v", refusals)
		}
		p.free.Add(uint64(refusals[0].LacksBytes) * 9 / 8) // the sender's estimate varies a little
		if err := <-p.start(Job{Range: 3, Repair: true}); err == nil || !LacksSpace(err) {
			t.Errorf("an ordinary repair that needs the reserve: %v", err)
		}
		synctest.Wait()
		if err := <-p.start(Job{Range: 3, ForQuorum: true}); err != nil {
			t.Errorf("with the missing space: %v", err)
		}
		if synctest.Wait(); len(p.receiver.Refusals()) > 0 {
			t.Errorf("the refusals are still %+v", p.receiver.Refusals())
		}
	})
}

// TestQuorumSnapshotStopsAtWorkingSpace: other files take the space after the snapshot was admitted.
func TestQuorumSnapshotStopsAtWorkingSpace(t *testing.T) {
	longtest.SlowUnderRace(t)
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		working := uint64(p.receiver.env.Engine.IO.WorkingBytes)
		receiveWith := func(free uint64) error {
			p.free.Store(working + (rangeMiB+1)<<20)
			done := p.start(Job{Range: 3, ForQuorum: true})
			time.Sleep(time.Second)
			p.free.Store(free)
			defer synctest.Wait()
			return <-done
		}
		if err := receiveWith(working); err != nil {
			t.Errorf("with all of the working space: %v", err)
		}
		if err := receiveWith(working/2 + 1); err == nil || !LacksSpace(err) {
			t.Errorf("with half of the working space: %v", err)
		}
	})
}

// TestRefusalFreesGarbage: the engine has less garbage than it would free by itself.
func TestRefusalFreesGarbage(t *testing.T) {
	longtest.SlowUnderRace(t)
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		target, random := p.receiver.env.Engine, rand.NewChaCha8([32]byte{})
		for _, step := range []int{1, 4} { // the second pass deletes a quarter
			b, w := target.NewBatch(), storage.NewWriteSet()
			for i := 0; i < 128; i += step {
				key := fmt.Appendf(slices.Clone(ids.SystemSpan.Start), "9/%03d", i)
				if step > 1 {
					w.DeleteSystem(key)
					continue
				}
				value := make([]byte, 64<<10)
				_, _ = random.Read(value)
				w.PutSystem(key, value)
			}
			if err := errors.Join(target.SeparateValues(), b.ApplyWrites(w.Bytes()), b.Commit(true), target.Flush()); err != nil {
				t.Fatal(err)
			}
			b.Close()
		}
		p.free.Store(10 << 20)
		time.Sleep(time.Minute)
		before := target.DataBytes()
		if err := <-p.start(Job{Range: 3}); err == nil || !LacksSpace(err) {
			t.Fatalf("a snapshot that does not fit: %v", err)
		}
		time.Sleep(time.Minute)
		if after := target.DataBytes(); after > before-1<<20 {
			t.Errorf("the data took %d bytes, and takes %d after the refusal", before, after)
		}
	})
}

// TestRepairGoesFirst: a repair neither waits for a slot nor shares the rate, and the other snapshots survive it.
func TestRepairGoesFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		first, second := p.start(Job{Range: 3}), p.start(Job{Range: 4})
		time.Sleep(500 * time.Millisecond)
		began := time.Now()
		if err := <-p.start(Job{Range: 5, Repair: true}); err != nil || time.Since(began) > (rangeMiB+3)*time.Second {
			t.Errorf("the repair took %v: %v", time.Since(began), err)
		}
		if err := errors.Join(<-first, <-second); err != nil || time.Since(began) > (3*rangeMiB+1)*time.Second {
			t.Errorf("the others took %v: %v", time.Since(began), err)
		}
	})
}

func TestRateChangesInFlight(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		done := p.start(Job{Range: 3})
		time.Sleep(500 * time.Millisecond)
		p.SetRate(64 << 20)
		began := time.Now()
		if err := <-done; err != nil || time.Since(began) > rangeMiB*time.Second/2 {
			t.Errorf("the rest of the snapshot took %v: %v", time.Since(began), err)
		}
	})
}

func TestReceiverAdmitsWhatFits(t *testing.T) {
	longtest.SlowUnderRace(t)
	synctest.Test(t, func(t *testing.T) {
		const reserve = 5 << 20
		p := newPair(t)
		p.free.Store(reserve + (rangeMiB-1)<<20)
		for began := time.Now(); time.Since(began) <= crampedAfter; time.Sleep(crampedAfter / 4) {
			if len(p.cramped()) > 0 {
				t.Fatalf("the replica was given up after %v", time.Since(began))
			}
			var f Flight
			if err := <-p.start(Job{Range: 3, Flight: &f}); err == nil || !LacksSpace(err) || f.done.Load() > 0 {
				t.Fatalf("a snapshot that does not fit: %v, after %d bytes", err, f.done.Load())
			}
		}
		if got := p.cramped(); len(got) != 1 || got[3] != 2 {
			t.Errorf("the cramped replicas are %v", got)
		}

		p.free.Store(reserve + (rangeMiB+1)<<20)
		fits := p.start(Job{Range: 3})
		time.Sleep(time.Second)
		if err := <-p.start(Job{Range: 4}); err == nil || !Busy(err) {
			t.Errorf("a second snapshot, with space for one: %v", err)
		}
		if err := <-fits; err != nil || len(p.cramped()) > 0 {
			t.Errorf("a snapshot that fits: %v, cramped: %v", err, p.cramped())
		}

		underestimated := p.start(Job{Range: 4, Bytes: 1})
		time.Sleep(2 * time.Second)
		p.free.Store(reserve / 4)
		if err := <-underestimated; err == nil || !LacksSpace(err) {
			t.Errorf("a snapshot that fills the disk: %v", err)
		}
	})
}

// TestStagedSnapshotCrampsNoOther: the space that one snapshot takes for a while is no reason to remove another replica.
func TestStagedSnapshotCrampsNoOther(t *testing.T) {
	longtest.SlowUnderRace(t)
	synctest.Test(t, func(t *testing.T) {
		const reserve = 5 << 20
		p := newPair(t)
		p.free.Store(reserve + (rangeMiB+1)<<20)
		staged := p.start(Job{Range: 3})
		time.Sleep(3 * time.Second)
		p.free.Store(reserve + (rangeMiB-2)<<20)
		if err := <-p.start(Job{Range: 4}); err == nil || !Busy(err) {
			t.Errorf("while another snapshot is staged: %v", err)
		}
		if err := <-staged; err != nil {
			t.Error(err)
		}
		synctest.Wait()
		if err := <-p.start(Job{Range: 4}); err == nil || !LacksSpace(err) {
			t.Errorf("after the other has freed nothing: %v", err)
		}
	})
}

// TestCrampedDuringRetry: an admission is a reason to wait, unless the last admitted snapshot did not fit either.
func TestCrampedDuringRetry(t *testing.T) {
	longtest.SlowUnderRace(t)
	for _, underestimated := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			p, job := newPair(t), Job{Range: 3, Bytes: 2 << 20}
			for range 3 {
				time.Sleep(crampedAfter * 2 / 3)
				if p.free.Store(1 << 20); underestimated {
					p.free.Store(100 << 20)
				}
				done := p.start(job)
				time.Sleep(time.Second)
				p.free.Store(1 << 20)
				if err := <-done; err == nil || !LacksSpace(err) {
					t.Fatalf("underestimated=%v: %v", underestimated, err)
				}
			}
			synctest.Wait()
			p.free.Store(100 << 20)
			retry := p.start(job)
			time.Sleep(time.Second)
			if got := p.cramped(); (len(got) > 0) != underestimated {
				t.Errorf("underestimated=%v: the cramped replicas are %v", underestimated, got)
			}
			err := <-retry
			if synctest.Wait(); err != nil || len(p.cramped()) > 0 {
				t.Errorf("underestimated=%v: a snapshot that fits: %v, cramped: %v", underestimated, err, p.cramped())
			}
		})
	}
}

// TestCancelledSnapshotFreesItsReceiver: the next snapshot of the range need not wait for a timeout.
func TestCancelledSnapshotFreesItsReceiver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, f := newPair(t), new(Flight)
		done := p.start(Job{Range: 3, Flight: f})
		time.Sleep(2 * time.Second)
		f.Close()
		if err := <-done; !errors.Is(err, errCancelled) {
			t.Errorf("got %v, want %v", err, errCancelled)
		}
		synctest.Wait()
		if err := <-p.start(Job{Range: 3}); err != nil {
			t.Error(err)
		}
	})
}

// TestSilentExport: a sender that skips compacted history for minutes keeps its session.
func TestSilentExport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		x, err := p.env.Engine.NewExport(3)
		if err != nil {
			t.Fatal(err)
		}
		defer x.Close()
		header, _ := (&Header{From: 1, To: 2, Term: 7, State: x.State}).Encode()
		err = errors.Join(p.call(t.Context(), 2, Trailer{3, 1, Begin}.Append(header), callTimeout),
			p.stream(t.Context(), &Job{Range: 3, Node: 2, Flight: new(Flight)}, 1, func(ctx context.Context, emit func([]byte) error) error {
				time.Sleep(4 * IdleTimeout)
				return x.Send(ctx, emit)
			}))
		if err != nil {
			t.Error(err)
		}
	})
}

// TestChunkMustFit: a chunk may be larger than the space that a snapshot leaves on a nearly full disk.
func TestChunkMustFit(t *testing.T) {
	longtest.SlowUnderRace(t)
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.free.Store(3 << 20)
		in := &incoming{freeMin: 1 << 20}
		if err := p.receiver.checkSpace(in, 8<<20, 2<<20); err != nil {
			t.Errorf("a chunk that fits: %v", err)
		}
		if err := p.receiver.checkSpace(in, 8<<20, 4<<20); err == nil || in.lacks < 1<<20 {
			t.Errorf("a chunk that does not fit lacks %d bytes: %v", in.lacks, err)
		}
	})
}

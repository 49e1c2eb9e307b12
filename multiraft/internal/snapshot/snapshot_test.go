package snapshot

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	"github.com/prometheus/client_golang/prometheus"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
)

func newEnv(t *testing.T) Env { return newEnvOn(t, nil) }

func newEnvOn(t *testing.T, diskFree func() (free, capacity uint64, err error)) Env {
	engine, err := storage.Open(storage.Config{
		Dir: "data", FS: vfs.NewMem(), CacheBytes: 4 << 20, MemTableBytes: 4 << 20, DiskFree: diskFree,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { engine.Close() })
	return Env{
		Engine: engine, Logger: zap.NewNop(),
		Count: prometheus.NewCounterVec(prometheus.CounterOpts{Name: "count"}, []string{"direction", "result"}),
		Bytes: prometheus.NewCounterVec(prometheus.CounterOpts{Name: "bytes"}, []string{"direction"}),
	}
}

func testState() storage.RangeState {
	return storage.RangeState{
		Descriptor: &ids.Descriptor{ID: 9, Span: ids.UserSpace, Generation: 3, Replicas: []ids.ReplicaDesc{{Node: 1, Replica: 1}}},
		Replica:    1, ConfState: raftpb.EnsureConfState(&raftpb.ConfState{Voters: []uint64{1}}),
		HardState: &raftpb.HardState{Term: new(uint64(7))}, Truncated: storage.EntryID{Term: 7, Index: 5}, Last: 5,
		Applied: storage.Applied{Index: 5, Term: 7, GCFloor: 3, MaxRevision: 99, Collected: 3, Mark: 42, AuthFence: 8},
	}
}

func TestHeader(t *testing.T) {
	h := Header{From: 1, To: 2, Term: 8, State: testState(), Bytes: 5 << 30, Repair: true}
	b, err := h.Encode()
	if err != nil {
		t.Fatal(err)
	}
	got, err := DecodeHeader(b)
	if err != nil || got.State.Applied != h.State.Applied || got.From != 1 || got.To != 2 || got.Term != 8 ||
		got.Bytes != h.Bytes || !got.Repair ||
		got.State.Descriptor.String() != h.State.Descriptor.String() || len(got.State.ConfState.GetVoters()) != 1 {
		t.Fatalf("%+v became %+v, %v", h, got, err)
	}
	for n := range len(b) {
		_, _ = DecodeHeader(b[:n]) // must not panic
	}
}

// TestTransfer sends snapshots between two engines. One is installed only if the sender's data is sound until the end.
func TestTransfer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net, source := simnet.New(simnet.Options{Seed: 1}), newEnv(t)
		defer net.Close()
		b := source.Engine.NewBatch()
		defer b.Close()
		b.CreateRange(testState())
		if err := b.Commit(true); err != nil {
			t.Fatal(err)
		}
		var installed []Header
		r := NewReceiver(newEnv(t), func(h *Header) (func(*storage.Import) error, error) {
			return func(tables *storage.Import) error { installed = append(installed, *h); return tables.Abort() }, nil
		}, func(ids.NodeID) bool { return true })
		defer r.Close()
		from, to := net.Join(1, 1), net.Join(2, 1)
		to.Handle(transport.MethodSnapshot, r.Handle)
		defer from.Close()
		defer to.Close()
		if err := errors.Join(from.Start(), to.Start()); err != nil {
			t.Fatal(err)
		}
		s := NewSender(source, from, 1<<20)

		results, checks := make(chan error, 3), 0
		job := Job{Range: 9, To: 2, Node: 2, Wanted: func() error { return nil }, Done: func(err error) { results <- err }}
		job.Sound = func() error {
			if checks++; checks > 3 {
				return errors.New("corrupt")
			}
			return nil
		}
		if first, second := s.Enqueue(job), s.Enqueue(job); first != nil || second == nil {
			t.Fatalf("queuing a seed twice: %v, %v", first, second)
		}
		ctx, stop := context.WithCancel(t.Context())
		var running sync.WaitGroup
		running.Go(func() { s.Run(ctx) })
		defer running.Wait()
		defer stop()
		if err := <-results; err != nil || len(installed) != 1 || installed[0].Term != 7 || installed[0].State.Replica != 2 {
			t.Fatalf("the seed: %v, installed %+v", err, installed)
		}
		synctest.Wait()
		if err := s.Enqueue(job); err != nil {
			t.Fatal(err)
		}
		if err := <-results; err == nil || !strings.Contains(err.Error(), "corrupt") || len(installed) != 1 {
			t.Fatalf("a replica that became corrupt during the transfer: %v, %d installed", err, len(installed))
		}
	})
}

// TestEveryCallGetsAReply sends calls while their snapshot ends.
func TestEveryCallGetsAReply(t *testing.T) {
	r := NewReceiver(newEnv(t), func(*Header) (func(*storage.Import) error, error) { return nil, nil }, nil)
	header := Header{From: 2, To: 1, Term: 9, State: testState()}
	body, err := header.Encode()
	if err != nil {
		t.Fatal(err)
	}
	var calls, replies atomic.Int64
	call := func(session uint64, kind Kind, body []byte) <-chan error {
		reply := make(chan error, 1)
		calls.Add(1)
		r.Handle(2, Trailer{9, session, kind}.Append(body), func(_ []byte, err error) {
			replies.Add(1)
			reply <- err
		})
		return reply
	}
	rounds := uint64(20000) // the race needs thousands of rounds
	if testing.Short() || !longtest.Enabled() {
		rounds = 1000
	}
	for i := range rounds {
		for <-call(i, Begin, body) != nil {
		}
		var wg sync.WaitGroup
		for range 3 {
			wg.Go(func() {
				for range 8 {
					call(i, Chunk, []byte{99}) // malformed, so it ends the snapshot
				}
			})
		}
		wg.Wait()
	}
	if r.Close(); calls.Load() != replies.Load() {
		t.Errorf("%d calls, %d replies", calls.Load(), replies.Load())
	}
}

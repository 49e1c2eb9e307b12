package lease

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

func (w *world) batch(d *ids.Descriptor, m *pontoonpb.LeaseBatchRequest) (proto.Message, error) {
	if slices.ContainsFunc(m.Grants, func(g *pontoonpb.GrantLeaseRequest) bool { return !d.Span.Contains(ids.LeaseKey(g.Id)) }) ||
		slices.ContainsFunc(m.Registrations, func(g *pontoonpb.RegisterSpanRequest) bool { return !d.Span.Contains(ids.LeaseKey(g.Id)) }) {
		return nil, &ids.WrongRangeError{Range: d.ID, Descriptors: []*ids.Descriptor{d}}
	}
	r := &pontoonpb.LeaseBatchReply{}
	for _, g := range m.Grants {
		reply, _ := w.step(d, g)
		r.Grants = append(r.Grants, reply.(*pontoonpb.GrantLeaseReply))
	}
	for _, g := range m.Registrations {
		reply, _ := w.step(d, g)
		r.Registrations = append(r.Registrations, reply.(*pontoonpb.RegisterSpanReply))
	}
	return r, nil
}

// grantAndRegister has clients grant and register leases concurrently, and checks that each gets its own answers.
func grantAndRegister(t *testing.T, w *world, s *Service, clients, each int) {
	var wg sync.WaitGroup
	for c := range clients {
		wg.Go(func() {
			for i := range each {
				id := int64(1 + c*each + i)
				if _, err := s.Grant(t.Context(), id, 60); err != nil {
					t.Errorf("grant of %d: %v", id, err)
					return
				}
				incarnation := make(chan uint64, 1)
				s.Register(id, ids.UserSpace, func(_ pontoonpb.LeaseState, inc uint64, _ error) { incarnation <- inc })
				got := <-incarnation
				w.mu.Lock()
				if l := w.leases[id]; got != l.incarnation || len(l.spans) != 1 {
					t.Errorf("lease %d: registered incarnation %d, record %+v", id, got, l)
				}
				w.mu.Unlock()
			}
		})
	}
	wg.Wait()
}

// Under load, grants and registrations share calls, however long a call takes.
func TestWritesShareCalls(t *testing.T) {
	for _, delay := range []time.Duration{time.Millisecond, time.Second} {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t, nil)
			w.delay = delay
			s := w.service(t, Config{})
			grantAndRegister(t, w, s, 200, 5)
			if n := len(w.calls); n > 100 {
				t.Errorf("%d calls of %v for 2,000 writes", n, delay)
			}
			if _, err := s.Grant(t.Context(), 1, 60); !errors.Is(err, rpctypes.ErrGRPCLeaseExist) {
				t.Errorf("second grant: %v", err)
			}
		})
	}
}

func TestFewWritesDoNotQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, begun := newWorld(t, nil), time.Now()
		grantAndRegister(t, w, w.service(t, Config{}), 4, 5)
		if took := time.Since(begun); took != 10*w.delay {
			t.Errorf("ten writes in a row took %v", took)
		}
	})
}

// staleRoutes believes that one range has all records.
type staleRoutes struct{ *world }

func (staleRoutes) Owner([]byte) ids.RangeID { return 2 }

func TestBatchOverSplitRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, []int64{50})
		s, err := New(Config{}, staleRoutes{w}, w)
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		grantAndRegister(t, w, s, 100, 1)
	})
}

// A queued grant whose client has left is not sent, and Close answers all others.
func TestQueuedWritesEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, nil)
		s := w.service(t, Config{})
		var wg sync.WaitGroup
		burst := func(ctx context.Context) {
			for range 100 {
				wg.Go(func() {
					if _, err := s.Grant(ctx, 0, 60); err == nil {
						t.Error("a lease was granted")
					}
				})
			}
			synctest.Wait()
		}
		ctx, cancel := context.WithCancel(t.Context())
		burst(ctx)
		cancel()
		time.Sleep(time.Second)
		burst(t.Context())
		_ = s.Close()
		if wg.Wait(); len(w.leases) > 0 {
			t.Errorf("%d leases exist", len(w.leases))
		}
	})
}

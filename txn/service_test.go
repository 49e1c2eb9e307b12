package txn

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
)

// quiet runs a test on a world without random faults. It has two nodes, and two ranges that meet at m.
func quiet(t *testing.T, cfg func(*Config), test func(t *testing.T, w *world)) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(1, faults{}, 0, "m")
		w.configure = cfg
		w.boot(1, 1)
		w.boot(2, 1)
		stop := make(chan struct{})
		go func() {
			for n := 1; ; n++ {
				select {
				case <-stop:
					return
				case <-time.After(10 * time.Millisecond):
					w.tick(n)
				}
			}
		}()
		test(t, w)
		time.Sleep(20 * time.Second)
		close(stop)
		w.mu.Lock()
		nodes := slices.Collect(maps.Values(w.nodes))
		w.mu.Unlock()
		for _, n := range nodes {
			if err := n.svc.Close(); err != nil {
				t.Error(err)
			}
		}
		synctest.Wait()
		w.mu.Lock()
		defer w.mu.Unlock()
		if len(w.wrong)+len(w.leftovers()) > 0 {
			t.Error(w.wrong, w.leftovers())
		}
	})
}

func execute(ctx context.Context, w *world, node ids.NodeID, txn *pb.TxnRequest) (*pb.TxnResponse, error) {
	w.mu.Lock()
	svc := w.nodes[node].svc
	w.mu.Unlock()
	resp, err := svc.Execute(ctx, txn, eval.TxnSpans(txn))
	if err != nil {
		return nil, err
	}
	return resp.(*pb.TxnResponse), nil
}

// at makes a configuration that calls a function at a point of a node's first attempt.
func at(node ids.NodeID, point string, do func()) func(*Config) {
	return func(cfg *Config) {
		if cfg.Node != node {
			return
		}
		before, done := cfg.Step, false
		cfg.Step = func(p string, a ids.Attempt) {
			before(p, a)
			if p == point && !done {
				done = true
				do()
			}
		}
	}
}

// Wherever its coordinator dies, a transaction has an effect on both ranges or on none. Another client gets
// the keys as soon as the coordinator is found to be gone, long before the deadline of locks.
func TestDeadCoordinator(t *testing.T) {
	for _, c := range []struct {
		point  string
		events int
		wait   time.Duration // of the next transaction, at most
	}{
		{PointPreparedSome, 0, 1600 * time.Millisecond},
		{PointPreparedAll, 0, 1600 * time.Millisecond},
		{PointBeforeCommit, 0, 1600 * time.Millisecond},
		{PointCommitted, 2, 1600 * time.Millisecond},  // until a waiter asks and the node counts as dead
		{PointResolvedAll, 2, 600 * time.Millisecond}, // until another node leads
		{PointForgotten, 2, 600 * time.Millisecond},
	} {
		t.Run(c.point, func(t *testing.T) {
			var w *world
			quiet(t, at(1, c.point, func() {
				w.mu.Lock()
				defer w.mu.Unlock()
				w.killLocked(w.nodes[1])
			}), func(t *testing.T, the *world) {
				w = the
				go func() { _, _ = execute(t.Context(), w, 1, putBoth("1")) }()
				time.Sleep(200 * time.Millisecond)
				begun := time.Now()
				if _, err := execute(t.Context(), w, 2, putBoth("2")); err != nil {
					t.Error(err)
				}
				if took := time.Since(begun); took > c.wait {
					t.Errorf("the next transaction took %v", took)
				}
				time.Sleep(100 * time.Millisecond) // the outcome is spread after the answer
				w.mu.Lock()
				defer w.mu.Unlock()
				if len(w.history) != c.events+2 {
					t.Errorf("%d events", len(w.history))
				}
			})
		})
	}
}

// A coordinator whose process was restarted does not know its attempts. Recovery learns that by asking,
// before the deadline of locks.
func TestRestartedCoordinator(t *testing.T) {
	var w *world
	quiet(t, at(1, PointPreparedAll, func() {
		w.mu.Lock()
		w.killLocked(w.nodes[1])
		w.mu.Unlock()
		w.boot(1, 2)
	}), func(t *testing.T, the *world) {
		w = the
		go func() { _, _ = execute(t.Context(), w, 1, putBoth("1")) }()
		time.Sleep(200 * time.Millisecond)
		begun := time.Now()
		if _, err := execute(t.Context(), w, 2, putBoth("2")); err != nil {
			t.Error(err)
		}
		if took := time.Since(begun); took > 700*time.Millisecond {
			t.Errorf("the next transaction took %v", took)
		}
	})
}

// A coordinator that is alive but stuck loses its locks after 10 s.
func TestStuckCoordinator(t *testing.T) {
	quiet(t, at(1, PointPreparedAll, func() { time.Sleep(20 * time.Second) }), func(t *testing.T, w *world) {
		stuck := make(chan struct{})
		go func() {
			defer close(stuck)
			_, err := execute(t.Context(), w, 1, putBoth("1"))
			if _, ok := errors.AsType[*ids.UnavailableError](err); !ok {
				t.Errorf("the stuck one: %v", err)
			}
		}()
		time.Sleep(time.Second)
		begun := time.Now()
		for {
			_, err := execute(t.Context(), w, 2, putBoth("2"))
			if err == nil {
				break
			}
			if took := time.Since(begun); took > 15*time.Second {
				t.Fatalf("still waiting after %v: %v", took, err)
			}
		}
		if took := time.Since(begun); took < 8*time.Second || took > 12*time.Second {
			t.Errorf("it took %v", took)
		}
		<-stuck
	})
}

func TestCancel(t *testing.T) {
	for _, c := range []struct {
		point     string
		ambiguous bool
		events    int
	}{{PointPreparedSome, false, 0}, {PointPreparedAll, false, 0}, {PointBeforeCommit, true, 2}} {
		t.Run(c.point, func(t *testing.T) {
			var cancel context.CancelFunc
			quiet(t, at(1, c.point, func() {
				cancel()
				time.Sleep(5 * time.Millisecond)
			}), func(t *testing.T, w *world) {
				var ctx context.Context
				ctx, cancel = context.WithCancel(t.Context())
				_, err := execute(ctx, w, 1, putBoth("1"))
				var ambiguous *ids.AmbiguousError
				if errors.As(err, &ambiguous) != c.ambiguous || !c.ambiguous && !errors.Is(err, context.Canceled) {
					t.Errorf("error %v", err)
				}
				time.Sleep(50 * time.Millisecond)
				w.mu.Lock()
				defer w.mu.Unlock()
				if len(w.locks) > 0 {
					t.Errorf("%d locks are left", len(w.locks))
				}
				if len(w.history) != c.events {
					t.Errorf("%d events", len(w.history))
				}
			})
		})
	}
}

// Close leaves no lock behind: it aborts an undecided attempt, and resolves a committed one.
func TestClose(t *testing.T) {
	for _, c := range []struct {
		point  string
		aborts bool
	}{{PointPreparedSome, true}, {PointPreparedAll, true}, {PointCommitted, false}} {
		t.Run(c.point, func(t *testing.T) {
			var w *world
			var closed chan struct{}
			quiet(t, at(1, c.point, func() {
				go func() {
					defer close(closed)
					_ = w.nodes[1].svc.Close()
					w.mu.Lock()
					w.nodes[1].dead, w.nodes[1].died = true, time.Now()
					w.mu.Unlock()
				}()
				time.Sleep(20 * time.Millisecond)
			}), func(t *testing.T, the *world) {
				w, closed = the, make(chan struct{})
				begun := time.Now()
				_, err := execute(t.Context(), w, 1, putBoth("1"))
				<-closed
				var unavailable *ids.UnavailableError
				if c.aborts && !errors.As(err, &unavailable) {
					t.Errorf("error %v", err)
				}
				if took := time.Since(begun); took > time.Second {
					t.Errorf("closing took %v", took)
				}
				w.mu.Lock()
				if len(w.locks) != 0 {
					t.Errorf("%d locks are left", len(w.locks))
				}
				w.mu.Unlock()
				if _, err := execute(t.Context(), w, 1, putBoth("1")); !errors.As(err, &unavailable) {
					t.Errorf("after Close: %v", err)
				}
				w.boot(1, 2) // only now can no process ask for the outcome any more
			})
		})
	}
}

// Mistakes of the client that only the state shows are reported after a proof, and have no effect.
func TestRefusals(t *testing.T) {
	quiet(t, nil, func(t *testing.T, w *world) {
		both := func(op *pb.PutRequest) *pb.TxnRequest {
			txn := putBoth("1")
			txn.Success[1] = &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: op}}
			return txn
		}
		get := func(revision int64) *pb.TxnRequest {
			txn := putBoth("1")
			txn.Success[1] = &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{
				Key: []byte("a"), RangeEnd: []byte{0}, Revision: revision}}}
			txn.Compare = []*pb.Compare{{Key: []byte("z"), Target: pb.Compare_VERSION, TargetUnion: &pb.Compare_Version{}}}
			return txn
		}
		for _, c := range []struct {
			txn  *pb.TxnRequest
			want error
		}{
			{both(&pb.PutRequest{Key: []byte("q"), Lease: 7}), rpctypes.ErrGRPCLeaseNotFound},
			{both(&pb.PutRequest{Key: []byte("q"), IgnoreValue: true}), rpctypes.ErrGRPCKeyNotFound},
			{get(2), rpctypes.ErrGRPCFutureRev},
		} {
			if _, err := execute(t.Context(), w, 1, c.txn); !errors.Is(err, c.want) {
				t.Errorf("error %v, want %v", err, c.want)
			}
		}
		if len(w.history) > 0 {
			t.Errorf("%d events", len(w.history))
		}
		if _, err := execute(t.Context(), w, 1, putBoth("1")); err != nil {
			t.Fatal(err)
		}
		resp, err := execute(t.Context(), w, 2, get(2))
		if err != nil {
			t.Fatal(err)
		}
		if r := resp.Responses[1].GetResponseRange(); len(r.Kvs) != 2 || r.Kvs[0].ModRevision != 2 || resp.Header.Revision != 3 {
			t.Errorf("a read at revision 2: %v", resp)
		}
	})
}

func TestMetricsAndSlowLog(t *testing.T) {
	core, logs := observer.New(zap.WarnLevel)
	reg := prometheus.NewRegistry()
	quiet(t, func(cfg *Config) {
		if cfg.Node == 1 {
			cfg.Logger, cfg.Registerer, cfg.SlowRequest = zap.New(core), reg, time.Nanosecond
		}
	}, func(t *testing.T, w *world) {
		w.slowTo = map[string]time.Duration{"1:q": 50 * time.Millisecond}
		if _, err := execute(t.Context(), w, 1, putBoth(strings.Repeat("secret", 9))); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
	})
	if logs.Len() != 1 {
		t.Fatalf("%d lines", logs.Len())
	}
	fields := logs.All()[0].ContextMap()
	if fields["ranges"] != int64(2) || fields["attempts"] != int64(1) || fields["prepare"].(time.Duration) < 50*time.Millisecond {
		t.Errorf("the slow request: %v", fields)
	}
	if k := fields["keys"].([]any); len(k) != 2 || k[0] != `"b"` || k[1] != `"q"` {
		t.Errorf("keys %v", k)
	}
	families, err := reg.Gather()
	if err != nil {
		t.Fatal(err)
	}
	names := map[string]float64{}
	for _, f := range families {
		for _, m := range f.Metric {
			names[f.GetName()] += m.GetCounter().GetValue() + m.GetGauge().GetValue() + float64(m.GetHistogram().GetSampleCount())
		}
	}
	for name, want := range map[string]float64{
		"pontoon_txn_transactions_total": 1, "pontoon_txn_ranges": 1, "pontoon_txn_phase_seconds": 3,
		"pontoon_txn_active_attempts": 0, "pontoon_txn_unresolved_outcomes": 0, "pontoon_txn_retries_total": 0, "pontoon_txn_retried_total": 0,
	} {
		if got, ok := names[name]; !ok || got != want {
			t.Errorf("%s is %v, want %v", name, got, want)
		}
	}
}

// TestDeleteOverManyRanges checks the size of the participants' list, which each range gets and stores. With
// thousands of ranges, the list must not have thousands of spans. Recovery must still find all participants.
func TestDeleteOverManyRanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ranges = 500
		bounds := make([]string, ranges-1)
		for i := range bounds {
			bounds[i] = fmt.Sprintf("%03d", i+1)
		}
		w := newWorld(1, faults{}, 0, bounds...)
		w.configure = at(1, PointPreparedAll, func() {
			w.mu.Lock()
			defer w.mu.Unlock()
			told := 0
			for _, l := range w.locks {
				told += len(l.participants)
			}
			if len(w.locks) != ranges || told > 2*ranges {
				t.Errorf("%d ranges were told of %d spans", len(w.locks), told)
			}
		})
		w.boot(1, 1)
		op := &pb.DeleteRangeRequest{Key: []byte{0}, RangeEnd: []byte{0}}
		span := eval.DeleteSpan(op)
		if _, err := w.nodes[1].svc.Execute(t.Context(), op, eval.Spans{Writes: []ids.Span{span}, Anchor: span.Start}); err != nil {
			t.Error(err)
		}
		if err := w.nodes[1].svc.Close(); err != nil {
			t.Error(err)
		}
	})
}

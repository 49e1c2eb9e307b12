package adopt

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

var pauseLeases = flag.Int("adopt.leases", 2000, "number of leases in TestPauseOverSlowLink")

// queueUp adds a waiter with a new lease to one lock. Key order is not rank order.
func queueUp(src *fake) {
	if id := 1000 + src.revision; !src.stopped() {
		src.leases[id] = 60
		src.put(fmt.Sprintf("/r/lock/%d-%d", id%7, id), "", id)
	}
}

// busyLock adds 100 waiters a second.
func (w *world) busyLock(src *fake) (stop func()) {
	ctx, cancel := context.WithCancel(w.t.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		for clock.Sleep(ctx, 10*time.Millisecond) {
			w.locked(func() { queueUp(src) })
		}
	})
	return func() { cancel(); wg.Wait() }
}

// TestPauseOverSlowLink counts round trips in virtual time. The stores themselves take none.
func TestPauseOverSlowLink(t *testing.T) {
	following(t, func(w *world, src *fake) {
		w.normalSizes()
		for range *pauseLeases {
			queueUp(src)
		}
		w.unchecked, src.delay, w.dst.delay = true, 58*time.Millisecond, 58*time.Millisecond
		w.follow(Following)
		stop := w.busyLock(src)
		pause, err := w.adopter(unlimited).Cut(w.t.Context(), []string{"a"}, stopSource)
		stop()
		w.must(err)
		w.t.Log("the pause takes", pause)
		if w.checkSame("cut", &w.specs[0], Point{}); pause > 2*time.Second || w.dst.stalls > 10 {
			w.failf("expected at most 2s, and few steps that wait for a lease, but there are %d", w.dst.stalls)
		}
	})
}

func TestSlowCutLeavesSourceAlone(t *testing.T) {
	for _, outrun := range []bool{false, true} {
		following(t, func(w *world, src *fake) {
			w.normalSizes()
			w.unchecked, w.dst.delay, w.dst.noSeries = true, 15*time.Millisecond, outrun
			w.before = func(link, any) error {
				if src.stopped() {
					w.failf("the source is stopped")
				}
				return nil
			}
			defer w.busyLock(src)()
			w.wantError(w.cut(unlimited, CutOptions{StopSource: true, MaxPause: 200 * time.Millisecond}), errTooSlow.Error())
		})
	}
}

// Leases end, and are granted again with another TTL, after the cut has read all TTLs.
func TestLeasesChangeBeforePause(t *testing.T) {
	following(t, func(w *world, src *fake) {
		leaseCallsMax, src.leases[7], src.leases[8] = 1, 60, 60
		src.put("/r/x", "", 7)
		src.put("/r/y", "", 8)
		w.interrupt(isA[*pb.AlarmRequest], func() {
			src.revoke(7)
			src.revoke(8)
			src.leases[7] = 600
			src.put("/r/x", "", 7)
		})
		w.must(w.cut(unlimited, stopSource))
		if w.checkCut(); w.dst.leases[8] != 0 {
			w.failf("a revoked lease is adopted")
		}
	})
}

func (w *world) scanSource(src *fake) {
	s, err := w.adopter(unlimited).source(w.t.Context(), &w.specs[0])
	w.must(err)
	keys := 0
	w.must(s.scan(w.t.Context(), w.specs[0].spans(), func(p *page) error {
		for _, kv := range p.kvs {
			if keys++; !same(kv, src.live[string(kv.Key)]) {
				w.failf("%q is wrong", kv.Key)
			}
		}
		return nil
	}))
	if keys != len(src.live) {
		w.failf("the scan finds %d of %d keys", keys, len(src.live))
	}
}

// TestScanSparesSourceMemory hides runs of the largest values among small ones.
func TestScanSparesSourceMemory(t *testing.T) {
	large := make([]byte, 3<<19)
	for seed := range 2 {
		inWorld(t, seed, layouts[1], func(w *world) {
			w.normalSizes()
			src, first, stride := w.sources["a"], 500+w.draw(1000), 1+w.draw(5)
			src.version = []string{"3.7.0", "3.5.20"}[seed%2]
			for i := range 2000 {
				src.put(fmt.Sprintf("k%04d", i), "small", 0)
			}
			for i := range 60 {
				src.write(putOp(fmt.Appendf(nil, "k%04d", first+i*stride), large, 0))
			}
			w.scanSource(src)
			if most := slices.Max(slices.Collect(maps.Values(src.loaded))) >> 20; most > []int{24, 36}[seed%2] {
				w.failf("seed %d: etcd %s loads %d MiB at once", seed, src.version, most)
			}
		})
	}
}

func TestScanOfOldEtcdIsNotQuadratic(t *testing.T) {
	longtest.Skip(t)
	inWorld(t, 1, layouts[1], func(w *world) {
		w.normalSizes()
		src := w.sources["a"]
		src.version = "3.5.20"
		for i := range 5000 {
			src.put(fmt.Sprintf("k\xff%04d", i), "", 0)
		}
		if w.scanSource(src); src.walked > windowRequests*len(src.live) {
			w.failf("the source counts %d keys", src.walked)
		}
	})
}

func TestScanShrinksAfterTimeouts(t *testing.T) {
	inWorld(t, 1, layouts[1], func(w *world) {
		w.before = func(_ link, req any) error {
			if txn, _ := req.(*pb.TxnRequest); len(txn.GetSuccess()) > 2 {
				return status.Error(codes.DeadlineExceeded, "the link is slow")
			}
			return nil
		}
		w.scanSource(w.sources["a"])
	})
}

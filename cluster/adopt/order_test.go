package adopt

import (
	"fmt"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// killAfter kills the command at a number of requests after the first that matches.
func (w *world) killAfter(matches func(req any) bool, requests int) {
	w.before = func(l link, req any) error {
		if matches(req) {
			w.before, l.calls = nil, requests
		}
		return nil
	}
}

// writesSeries reports whether a request of the adopter has a series.
func writesSeries(req any) bool {
	txn, _ := req.(*pb.TxnRequest)
	ops := txn.GetSuccess()
	return len(ops) > 0 && len(ops[len(ops)-1].GetRequestTxn().GetCompare()) == 1
}

// Each adopter is killed soon after it has begun to write in order, so it has to keep its progress.
func TestCrashesWhileOrdering(t *testing.T) {
	for seed := range 3 {
		inWorld(t, seed, layouts[0], func(w *world) {
			w.create()
			for crashes := 0; w.record("a").Whole.Source == 0; crashes++ {
				if crashes > 200 {
					t.Fatal("the copy makes no progress")
				}
				w.killAfter(writesSeries, 15+w.draw(20))
				_ = w.followUntil(func(r Record) bool { return r.Phase == Following })
				w.change(w.sources["a"])
			}
			w.before = nil
			w.must(w.cut(unlimited, stopSource))
			w.checkCut()
		})
	}
}

// The destination's history is compacted before the rebase resumes.
func TestCrashWhileRebasing(t *testing.T) {
	for requests := 1; requests < 12; requests += longtest.Pick(5, 1) {
		following(t, func(w *world, src *fake) {
			src.revision = w.record("a").Base
			w.follow(Following)
			w.killAfter(writesSeries, requests)
			w.wantError(w.cut(unlimited, stopSource), errKilled.Error())
			w.dst.floor = w.dst.revision
			src.put("/r/~", "changed", 0)
			w.must(w.cut(unlimited, stopSource))
			w.checkCut()
		})
	}
}

// The source jumps again while a rebase is interrupted, so the keys that it has reached are below the new base.
func TestBaseRisesWhileRebasing(t *testing.T) {
	following(t, func(w *world, src *fake) {
		src.revision = w.record("a").Base
		w.follow(Following)
		w.killAfter(writesSeries, 3)
		w.wantError(w.cut(unlimited, stopSource), errKilled.Error())
		rec := w.record("a")
		src.revision = rec.BaseAtCut()
		rec.Highest = src.revision
		w.manual = true
		w.dst.put(RecordPrefix+"a", string(encode(rec)), 0)
		w.must(w.cut(unlimited, stopSource))
		w.checkCut()
	})
}

func TestRevisionStaysOne(t *testing.T) {
	inWorld(t, 1, layouts[0], func(w *world) {
		for _, keys := range []int{3, 40} {
			var ops []*pb.RequestOp
			for i := range keys {
				ops = append(ops, putOp(fmt.Append(nil, "/r/txn", keys, "/", i), nil, 0))
			}
			w.sources["a"].write(ops...)
		}
		w.create()
		w.follow(Following)
		for _, dir := range []string{"/blue/txn3/", "/blue/txn40/"} {
			kvs := w.dst.at(0, []byte(dir), []byte(dir+"~"))
			if first, last := kvs[0], kvs[len(kvs)-1]; first.ModRevision != last.ModRevision {
				w.failf("one Txn has become %v and %v", first, last)
			}
		}
	})
}

func TestCopyOfEarlierReleaseNeedsRecopy(t *testing.T) {
	following(t, func(w *world, src *fake) {
		w.manual = true
		rec := w.record("a")
		rec.InOrder = false
		w.dst.put(RecordPrefix+"a", string(encode(rec)), 0)
		src.put("/r/x", "", 0)
		w.follow(Following)
		w.wantError(w.cut(unlimited, stopSource), "--unordered")
		w.wantStopped(src, false)
		w.must(w.adopter(unlimited).Recopy(w.t.Context(), "a"))
		w.must(w.cut(unlimited, stopSource))
		w.checkCut()
	})
}

func TestForcedCutOutwaitsStalledCut(t *testing.T) {
	for _, age := range []time.Duration{0, time.Hour} {
		following(t, func(w *world, src *fake) {
			o := stopSource
			o.MaxPause = 2 * time.Minute
			w.killAfter(commitsCut, 0)
			w.wantError(w.cut(unlimited, o), errKilled.Error())
			time.Sleep(age)
			src.down = true
			began := time.Now()
			w.must(w.cut(unlimited, CutOptions{Force: true}))
			least := lostAfter + answerLifetime + max(o.MaxPause-age, 0)
			if took := time.Since(began); took < least || took > least+10*time.Second {
				w.failf("%v after the stop, a forced cut takes %v, expected %v", age, took, least)
			}
		})
	}
}

func TestCrashesWhileScanning(t *testing.T) {
	inWorld(t, 1, layouts[0], func(w *world) {
		w.create()
		w.must(w.followUntil(func(r Record) bool {
			return r.Keys > int64(pageKeysMax)
		}))
		w.must(w.cut(unlimited, stopSource))
		w.checkCut()
	})
}

package adopt

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// stallAbort stalls an abort before it reopens the prefix. Meanwhile, a second abort finishes, and a new adoption takes
// the name. It returns a function that waits for the new adopter, which is running when the stalled request arrives.
func (w *world) stallAbort() (wait func() error) {
	w.manual = true
	w.interrupt(changesPrefix, func() {
		w.reuseName()
		wait = w.background()
	})
	w.wantError(w.adopter(unlimited).Abort(w.t.Context(), "a"), "has taken over")
	return wait
}

func TestStalledAbortLeavesSuccessorClosed(t *testing.T) {
	following(t, func(w *world, _ *fake) {
		wait := w.stallAbort()
		w.must(w.cut(unlimited, stopSource)) // fails if the prefix is open
		time.Sleep(patience)
		w.must(wait())
		w.checkCut()
	})
}

func TestStalledAdopterLeavesSuccessorOpen(t *testing.T) {
	inWorld(t, 1, layouts[0], func(w *world) {
		w.create()
		w.interrupt(changesPrefix, func() {
			w.reuseName()
			w.must(w.cut(unlimited, stopSource))
			w.before = func(link, any) error {
				if w.dst.anyClosed() {
					return errors.New("the prefix was closed after the cut")
				}
				return nil
			}
		})
		w.wantError(w.adopter(unlimited).Follow(w.t.Context(), "a"), "was aborted")
		w.checkCut()
	})
}

// A cut without a running adopter closes and opens the prefix in one session.
func TestDelayedCloseAfterOwnCut(t *testing.T) {
	inWorld(t, 1, layouts[0], func(w *world) {
		w.create()
		var closing any
		w.before = func(_ link, req any) error {
			if closing == nil && changesPrefix(req) {
				closing = req
			}
			return nil
		}
		w.must(w.cut(unlimited, stopSource))
		_, err := w.dst.serve(closing)
		w.wantError(err, "higher fencing token")
		w.checkCut()
	})
}

func TestTokenFromBeforeRestoreDoesNotBlockCut(t *testing.T) {
	following(t, func(w *world, _ *fake) {
		w.dst.tokens[gate.ClosedSetting+"a"] = gate.RevisionMax
		w.must(w.cut(unlimited, stopSource))
		w.checkCut()
	})
}

func TestStalledResetOfTokenIsRetracted(t *testing.T) {
	inWorld(t, 1, layouts[0], func(w *world) {
		w.dst.tokens[gate.ClosedSetting+"a"] = gate.RevisionMax
		w.create()
		resets := func(req any) bool { return changesPrefix(req) && req.(*pontoonpb.SettingRecord).FencingToken == 0 }
		w.interrupt(resets, func() { w.must(w.adopter(unlimited).Abort(w.t.Context(), "a")) })
		if w.wantError(w.adopter(unlimited).Follow(w.t.Context(), "a"), "was aborted"); w.dst.anyClosed() {
			w.failf("the prefix stays closed")
		}
	})
}

func TestAdopterKeepsWritesToReopenedPrefix(t *testing.T) {
	for name, change := range map[string]func(src *fake){
		"the source is idle":             func(*fake) {},
		"the source writes the same key": func(src *fake) { src.put("/r/~", "source", 0) },
		"the source's history has a gap": func(src *fake) { src.revision += replayMax; compactAll(src) },
	} {
		following(t, func(w *world, src *fake) {
			w.dst.tokens = nil
			wait := w.stallAbort()
			w.locked(func() {
				w.dst.put("/blue/~", "client", 0)
				change(src)
			})
			time.Sleep(time.Second)
			err := wait()
			if kv := w.dst.live["/blue/~"]; string(kv.GetValue()) != "client" {
				w.failf("%s: the client's key is now %v", name, kv)
			}
			w.wantError(err, "if the clients have moved here")
			rec := w.record("a")
			if _, remedy := rec.Trouble(time.Now()); !strings.Contains(remedy, "adopt forget") {
				w.failf("%s: the status recommends %q", name, remedy)
			}
		})
	}
}

// Each command runs repeatedly, and the prefix opens at a later read each time.
func TestNoBatchBeginsInReopenedPrefix(t *testing.T) {
	for name, command := range map[string]func(w *world, src *fake) error{
		"abort": func(w *world, _ *fake) error { return w.adopter(unlimited).Abort(w.t.Context(), "a") },
		"rebase": func(w *world, src *fake) error {
			src.revision = w.record("a").Base
			return w.cut(unlimited, stopSource)
		},
	} {
		for reads, reached := 0, true; reached; reads += longtest.Pick(3, 1) {
			following(t, func(w *world, src *fake) {
				w.manual, reached = true, false
				left, opened := reads, 0
				w.before = func(l link, req any) error {
					if l.to == w.dst && isA[*pb.RangeRequest](req) {
						if left--; left == -1 {
							clear(w.dst.closed)
							reached, opened = true, len(w.dst.log)
						}
					}
					return nil
				}
				if err := command(w, src); !reached {
					w.must(err)
					return
				}
				for _, e := range w.dst.log[opened:] {
					if bytes.HasPrefix(e.Kv.Key, []byte("/blue/")) {
						w.failf("%s: %q changes after the prefix has opened at read %d", name, e.Kv.Key, reads)
					}
				}
			})
		}
	}
}

func TestLeaseSurvivesInReopenedPrefix(t *testing.T) {
	following(t, func(w *world, src *fake) {
		w.manual, src.leases[7] = true, 60
		src.put("/r/x", "", 7)
		wait := w.background()
		w.locked(func() { src.write(deleteOp([]byte("/r/x"), nil)) })
		time.Sleep(2 * leaseSyncInterval)
		w.locked(func() {
			clear(w.dst.closed)
			delete(src.leases, 7)
		})
		time.Sleep(2 * leaseSyncInterval)
		err := wait()
		if w.dst.leases[7] == 0 {
			w.failf("the lease is revoked")
		}
		w.wantError(err, "may be in use")
	})
}

func TestAnnouncedRevocationSparesReopenedPrefix(t *testing.T) {
	following(t, func(w *world, src *fake) {
		w.killWhileRevoking(src)
		w.manual = true
		clear(w.dst.closed)
		w.dst.put("/blue/~", "client", 7)
		w.wantError(w.adopter(10_000).Follow(w.t.Context(), "a"), "may be in use")
		w.must(w.cut(unlimited, CutOptions{Force: true}))
		if w.dst.live["/blue/~"] == nil {
			w.failf("the client's key is deleted")
		}
	})
}

// A cut is killed after it has stopped the source, and the operator opens the prefix by hand.
func TestSourceOfReopenedPrefixStaysStopped(t *testing.T) {
	following(t, func(w *world, src *fake) {
		w.manual = true
		w.before = func(l link, req any) error {
			if commitsCut(req) {
				l.calls = 0
			}
			return nil
		}
		w.wantError(w.cut(unlimited, stopSource), errKilled.Error())
		clear(w.dst.closed)
		w.wantError(w.adopter(10_000).Follow(w.t.Context(), "a"), "may be in use")
		if !src.stopped() {
			w.failf("both sides accept writes")
		}
	})
}

func TestRefusedAbortLeavesCopyWhole(t *testing.T) {
	following(t, func(w *world, _ *fake) {
		w.manual = true
		readsCopy := func(req any) bool { return isA[*pb.RangeRequest](req) && !readsLeaseTable(req) }
		w.interrupt(readsCopy, func() { clear(w.dst.closed) })
		w.wantError(w.adopter(unlimited).Abort(w.t.Context(), "a"), "may be in use")
		if rec := w.record("a"); rec.Phase != Following || rec.Partial() {
			w.failf("nothing was deleted, but the record is %+v", rec)
		}
	})
}

// Keys with leases are created after the last page of a copy, in steps that apply nothing else.
func TestQueuedKeysSpareReopenedPrefix(t *testing.T) {
	inWorld(t, 1, layouts[0], func(w *world) {
		w.manual = true
		w.create()
		ctx, cancel := context.WithTimeout(w.t.Context(), time.Minute)
		defer cancel()
		a := w.adopter(unlimited)
		a.Progress = func(r Record) {
			if r.Covered {
				w.locked(func() { clear(w.dst.closed) })
			}
		}
		w.wantError(a.Follow(ctx, "a"), "may be in use")
	})
}

// A stalled adopter closes the prefix of an aborted adoption, which replaces the setting of a successor with another prefix.
func TestSettingForAnotherPrefixDoesNotCount(t *testing.T) {
	following(t, func(w *world, _ *fake) {
		earlier := w.record("a")
		earlier.As = "/green/"
		w.dst.set(earlier.ClosedSetting())
		w.wantError(w.adopter(unlimited).Abort(w.t.Context(), "a"), "may be in use")
	})
}

// Settings are compared byte for byte, so another encoding would stop the adoptions that a release has started.
func TestSettingOfReleasesCounts(t *testing.T) {
	r := Record{Prefix: "/r/", As: "/b/", Exclude: []string{"/r/e/"}, Raised: time.Now()}
	const want = `[{"start":"L2Iv","end":"L2IvZS8="},{"start":"L2IvZTA=","end":"L2Iw"}]`
	if _, got := r.ClosedSetting(); string(got) != want {
		t.Errorf("got %s, expected %s", got, want)
	}
}

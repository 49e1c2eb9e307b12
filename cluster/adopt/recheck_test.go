package adopt

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

func (f *fake) remove(key string) { f.write(deleteOp([]byte(key), nil)) }

// followUntil runs an adopter, and calls stop with the world locked after each step.
func (w *world) followUntil(stop func(Record) bool) error {
	ctx, cancel := context.WithTimeout(w.t.Context(), 5*time.Minute)
	defer cancel()
	a := w.adopter(unlimited)
	a.Progress = func(r Record) {
		w.locked(func() {
			if stop(r) {
				cancel()
			}
		})
	}
	if err := a.Follow(ctx, "a"); ctx.Err() != context.Canceled {
		return err
	}
	return nil
}

// The source writes and compacts after each page. Each of its keys is temporary, so no witness stays current.
func TestStandbyFollowsCoveredInterruption(t *testing.T) {
	for _, mishap := range []string{"none", "the witness is long gone", "all keys are replaced", "the watch breaks", "the adopter restarts"} {
		t.Run(mishap, func(t *testing.T) {
			following(t, func(w *world, src *fake) {
				src.put("/r/job", "", 0)
				if mishap == "the witness is long gone" {
					src.remove("/r/job")
					src.revision += 5
				}
				w.follow(Following)
				src.floor = src.revision
				src.remove("/r/job")
				src.remove("/r/~")
				if mishap == "all keys are replaced" {
					src.write(deleteOp([]byte("/r/"), []byte("/r0")))
				}
				src.revision += replayMax + 1
				steps := 0
				for w.record("a").Whole.Source < replayMax && !t.Failed() {
					w.must(w.followUntil(func(r Record) bool {
						if r.Phase != Copying {
							return true
						}
						src.floor = w.record("a").Applied
						src.put("/r/job", "", 0)
						src.remove("/r/job")
						if steps++; steps == 2 && mishap == "the watch breaks" {
							src.restores++
						}
						return steps == 2 && mishap == "the adopter restarts"
					}))
				}
				w.must(w.cut(unlimited, stopSource))
				w.checkCut()
			})
		})
	}
}

func TestRestoreDuringRecopyStopsStandby(t *testing.T) {
	for step := 1; step <= 3; step++ {
		following(t, func(w *world, src *fake) {
			restore := src.backup()
			src.put("/r/zz", "", 0)
			w.follow(Following)
			copied := contents(w.dst, &w.specs[0], "/blue/", 0)
			src.put("/r/a/new", "", 0)
			src.revision += replayMax
			steps := 0
			err := w.followUntil(func(r Record) bool {
				if steps++; steps == step {
					restore()
					src.revision += 10 * replayMax
					compactAll(src)
				}
				return r.Phase == Following
			})
			w.wantError(err, `such as "/r/zz"`)
			if !slices.Equal(copied, contents(w.dst, &w.specs[0], "/blue/", 0)) || w.dst.partial[gate.PartialSetting+"a"] {
				w.failf("after a restore at step %d, the copy has changed, or root cannot read it", step)
			}
		})
	}
}

// A supervisor restarts the adopter, while a client of the restored source happens to write the lost key again.
func TestStopOutlastsRestart(t *testing.T) {
	following(t, func(w *world, src *fake) {
		restore := src.backup()
		src.put("/r/zz", "paid", 0)
		w.follow(Following)
		w.manual = true // the record keeps describing the first history
		restore()
		src.revision += 1000
		compactAll(src)
		for range 2 {
			w.wantError(w.followUntil(func(r Record) bool { return r.Phase == Following }), "--accept-deletions")
			src.put("/r/zz", "unpaid", 0)
		}
		w.compacts = true // which sets AcceptDeletions
		w.must(w.cut(unlimited, stopSource))
		w.checkCut()
	})
}

func TestLostPutWithoutWitnessStopsStandby(t *testing.T) {
	for name, lose := range map[string]func(w *world, src *fake){
		"its key is too long": func(w *world, src *fake) {
			src.put("/r/b", "", 0)
			restore := src.backup()
			src.put("/r/"+strings.Repeat("x", witnessKeyMax+1), "", 0)
			w.follow(Following)
			restore()
			src.revision += 1000
			compactAll(src)
		},
		"another history has passed its revision": func(w *world, src *fake) {
			restore := src.backup()
			src.put("/r/lost", "", 0)
			src.put("/r/witness", "", 0)
			src.remove("/r/witness")
			w.follow(Following)
			seen := src.revision
			restore()
			src.revision, src.floor = seen+replayMax+1, seen
		},
	} {
		t.Run(name, func(t *testing.T) {
			following(t, func(w *world, src *fake) {
				lose(w, src)
				w.wantError(w.cut(unlimited, stopSource), "lacks 1 key")
			})
		})
	}
}

func TestPartialCopyIsHiddenFromRoot(t *testing.T) {
	inWorld(t, 1, layouts[0], func(w *world) {
		src, setting := w.sources["a"], gate.PartialSetting+"a"
		var hidden time.Time
		written := len(w.dst.log)
		w.before = func(link, any) error {
			for _, e := range w.dst.log[written:] {
				if strings.HasPrefix(string(e.Kv.Key), "/blue/") && (!w.dst.partial[setting] || time.Since(hidden) < gate.RecentFor) {
					w.failf("%q is written before all nodes hide the copy", e.Kv.Key)
				}
			}
			written = len(w.dst.log)
			if !w.dst.partial[setting] {
				hidden = time.Now()
			}
			return nil
		}
		w.create()
		for range 2 {
			w.follow(Following)
			if w.dst.partial[setting] {
				w.failf("a whole copy stays hidden")
			}
			src.put("/r/x", "", 0)
			src.revision += replayMax
		}
	})
}

// The source returns after a forced cut was killed in its rollback, and has been restored meanwhile.
func TestInterruptedRollbackKeepsChecks(t *testing.T) {
	following(t, func(w *world, src *fake) {
		restore := src.backup()
		src.put("/r/zz", "", 0)
		w.follow(Following)
		w.manual = true
		rec := w.record("a")
		rec.Phase, rec.Trusted, rec.Ahead, rec.Compared = Copying, 0, rec.Ahead+1, Point{}
		w.dst.put(RecordPrefix+"a", string(encode(rec)), 0)
		restore()
		src.revision += 1000
		compactAll(src)
		w.wantError(w.cut(unlimited, stopSource), `such as "/r/zz"`)
	})
}

func TestKeylessLeaseIsGrantedAgainBeforePause(t *testing.T) {
	for _, hadKey := range []bool{false, true} {
		inWorld(t, 1, layouts[1], func(w *world) {
			src := w.sources["a"]
			src.leases[7] = 60
			if hadKey {
				src.put("x", "", 7)
			}
			w.create()
			w.interrupt(isA[*pb.AlarmRequest], func() {
				src.revoke(7)
				src.leases[7] = 600
			})
			w.must(w.cut(unlimited, stopSource))
			if w.dst.leases[7] != 600 {
				w.failf("the lease has the TTL %d", w.dst.leases[7])
			}
		})
	}
}

func TestKeyOfClientIsNotBlamedOnSource(t *testing.T) {
	following(t, func(w *world, src *fake) {
		src.put("/r/witness", "", 0)
		wait := w.background()
		w.locked(func() {
			w.manual = true
			clear(w.dst.closed)
			w.dst.put("/blue/client", "", 0)
			src.remove("/r/witness")
			compactAll(src)
		})
		time.Sleep(time.Second)
		w.wantError(wait(), "may be in use")
	})
}

// The destination has compacted the revision at which the copy was last stored as whole.
func TestForcedCutRollsBackRecopy(t *testing.T) {
	following(t, func(w *world, src *fake) {
		src.put("/r/a/0", "new", 0)
		compactAll(src, w.dst)
		w.before = func(link, any) error {
			if rec := w.record("a"); rec.Partial() {
				return errKilled
			}
			return nil
		}
		w.wantError(w.adopter(unlimited).Follow(w.t.Context(), "a"), errKilled.Error())
		w.before, src.down = nil, true
		w.must(w.cut(unlimited, CutOptions{Force: true}))
		w.checkCut()
	})
}

func TestTornCopyIsHiddenUntilItIsWhole(t *testing.T) {
	following(t, func(w *world, src *fake) {
		src.put("/r/x", "", 0)
		src.put("/r/y", "", 0)
		w.killAfter(writesSeries, 0)
		w.wantError(w.followUntil(isFollowing), errKilled.Error())
		src.id++
		w.wantError(w.followUntil(isFollowing), "has the ID")
		if !w.dst.partial[gate.PartialSetting+"a"] {
			w.failf("root can read the torn copy")
		}
		src.id--
		w.follow(Following)
		if w.dst.partial[gate.PartialSetting+"a"] {
			w.failf("the whole copy stays hidden")
		}
	})
}

package adopt

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func (w *world) wantError(err error, text string) {
	w.t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		w.t.Fatalf("got %v, expected an error with %q", err, text)
	}
}

// following runs a test on an adoption that is ready to be cut.
func following(t *testing.T, test func(w *world, src *fake)) {
	inWorld(t, 1, layouts[0], func(w *world) {
		w.create()
		w.follow(Following)
		time.Sleep(keepHistory)
		test(w, w.sources["a"])
	})
}

func commitsCut(req any) bool {
	txn, ok := req.(*pb.TxnRequest)
	return ok && len(txn.Success) > 0 && bytes.Contains(txn.Success[0].GetRequestPut().GetValue(), []byte(Opening))
}

// A cut commits, loses its response and stalls. Meanwhile, it is completed, and a new adoption takes the name.
func TestStalledCutLeavesSourceStopped(t *testing.T) {
	following(t, func(w *world, src *fake) {
		w.before = func(_ link, req any) error {
			if !commitsCut(req) {
				return nil
			}
			_, _ = w.dst.serve(req)
			w.interrupt(commitsCut, func() {
				w.must(w.cut(unlimited, stopSource))
				w.must(w.adopter(unlimited).Forget(w.t.Context(), "a"))
				w.unchecked, w.specs = true, []Spec{{Name: "a", Prefix: "/other/", As: "/other/"}}
				w.create()
			})
			return errLost
		}
		err := w.cut(unlimited, stopSource)
		if !src.stopped() {
			w.failf("both sides accept writes")
		}
		w.wantError(err, "which side accepts writes")
	})
}

func TestPlanRejects(t *testing.T) {
	for want, arrange := range map[string]func(w *world, src *fake){
		"already has the key": func(w *world, _ *fake) { w.dst.put("/blue/x", "", 0) },
		"already has a lease": func(w *world, src *fake) { src.put("/r/x", "", 7); w.dst.leases[7] = gate.HeldTTLMin },
		"--allow-encrypted":   func(_ *world, src *fake) { src.put("/r/x", "k8s:enc:aesgcm:v1:", 0) },
		"--max-request-bytes": func(_ *world, src *fake) { src.put("/r/x", string(make([]byte, 3<<19)), 0) },
		"3.5.13":              func(_ *world, src *fake) { src.version = "3.5.12" },
		"same cluster":        func(w *world, _ *fake) { w.sources["b"] = w.dst },
		"overlaps":            func(w *world, _ *fake) { w.create() },
	} {
		inWorld(t, 1, layouts[0], func(w *world) {
			w.sources["b"] = w.sources["a"]
			arrange(w, w.sources["b"])
			_, err := w.adopter(unlimited).Plan(w.t.Context(), Spec{Name: "b", Prefix: "/r/", As: "/blue/"})
			w.wantError(err, want)
		})
	}
}

// TestPlanChecksKeyLength: a key has to fit the destination's limit with its new prefix.
func TestPlanChecksKeyLength(t *testing.T) {
	for _, excess := range []int{0, 1} {
		inWorld(t, 1, layouts[0], func(w *world) {
			w.sources["a"].put("/r/"+strings.Repeat("x", keyBytesMax-len("/blue/")+excess), "", 0)
			_, err := w.adopter(unlimited).Plan(w.t.Context(), Spec{Name: "a", Prefix: "/r/", As: "/blue/"})
			if excess == 0 {
				w.must(err)
				return
			}
			w.wantError(err, `"/r/xxx`)
			w.wantError(err, "--max-key-bytes to at least 65537")
		})
	}
}

func TestAdoptionsThatDrawTheSameHeldTTL(t *testing.T) {
	following(t, func(w *world, src *fake) {
		w.sources["b"] = src
		p, err := w.adopter(unlimited).Plan(w.t.Context(), Spec{Name: "b", Prefix: "/other/", As: "/other/"})
		w.must(err)
		p.heldTTL = w.record("a").HeldTTL
		w.must(w.adopter(unlimited).Create(w.t.Context(), p))
		if a, b := w.record("a").HeldTTL, w.record("b").HeldTTL; sameAdoption(a, b) {
			w.failf("the held TTLs %d and %d do not tell the adoptions apart", a, b)
		}
	})
}

func TestCutRejects(t *testing.T) {
	for want, arrange := range map[string]func(w *world, src *fake){
		"accepts writes despite": func(_ *world, src *fake) { src.ignoresAlarms = true },
		"has the ID":             func(_ *world, src *fake) { src.id++ },
		"went back":              func(_ *world, src *fake) { src.revision-- },
		"has jumped": func(w *world, src *fake) {
			w.interrupt(isA[*pb.AlarmRequest], func() { w.locked(func() { src.revision = w.record("a").Base }) })
		},
		"already has a lease": func(w *world, src *fake) { src.put("/r/x", "", 7); w.dst.leases[7] = gate.HeldTTLMin },
		"--allow-encrypted":   func(_ *world, src *fake) { src.put("/r/x", "k8s:enc:aesgcm:v1:", 0) },
	} {
		following(t, func(w *world, src *fake) {
			arrange(w, src)
			if w.wantError(w.cut(unlimited, stopSource), want); len(src.alarms) > 0 {
				w.failf("%s: the source stays stopped", want)
			}
		})
	}
}

func TestDifferenceIsReportedAndRepaired(t *testing.T) {
	for _, compact := range []bool{false, true} {
		for _, op := range []*pb.RequestOp{putOp([]byte("/blue/extra"), nil, 0), deleteOp([]byte("/blue/"), []byte("/blue/f"))} {
			following(t, func(w *world, _ *fake) {
				w.manual = true
				if w.dst.write(op); compact {
					w.dst.floor = w.dst.revision
				}
				copied := contents(w.dst, &w.specs[0], "/blue/", 0)
				for range 2 {
					w.wantError(w.cut(unlimited, stopSource), "differs from the source")
				}
				if !slices.Equal(copied, contents(w.dst, &w.specs[0], "/blue/", 0)) {
					w.failf("the copy is overwritten without --recopy")
				}
				w.must(w.adopter(unlimited).Recopy(w.t.Context(), "a"))
				w.must(w.cut(unlimited, stopSource))
				w.checkCut()
			})
		}
	}
}

func TestWritersStoppedIsVerified(t *testing.T) {
	following(t, func(w *world, _ *fake) {
		w.manual = true
		o, stop := CutOptions{Quiet: time.Second, MaxPause: time.Second}, w.load()
		w.wantError(w.cut(unlimited, o), "still changing")
		stop()
		w.must(w.cut(unlimited, o))
		w.checkCut()
	})
}

// A commit that the cut has given up on may have happened, or may still arrive.
func TestAmbiguousCut(t *testing.T) {
	for _, late := range []bool{false, true} {
		following(t, func(w *world, src *fake) {
			var commit any
			w.before = func(_ link, req any) error {
				if commit != nil || !commitsCut(req) {
					return nil
				}
				if commit = req; !late {
					_, _ = w.dst.serve(req)
				}
				return errors.New("unknown outcome")
			}
			err := w.cut(unlimited, stopSource)
			_, _ = w.dst.serve(commit)
			if w.check(); (err != nil) != late || src.stopped() == late {
				w.failf("late: %v; the cut returns %v, and the alarms are %v", late, err, src.alarms)
			}
		})
	}
}

// The cut is killed at every third request of its pause, while the source writes before each. The follower then either
// completes it, or reopens the source.
func TestCrashDuringCut(t *testing.T) {
	for calls, done := 0, false; !done && !t.Failed(); calls += 3 {
		following(t, func(w *world, src *fake) {
			w.before = func(l link, req any) error {
				if r, _ := req.(*pb.AlarmRequest); r.GetAction() == pb.AlarmRequest_ACTIVATE {
					l.calls = calls
				}
				if !src.stopped() {
					src.put("/r/counter", fmt.Sprint(l.calls), 0)
				}
				return nil
			}
			if done = w.cut(unlimited, stopSource) == nil; w.record("a").Phase.IsCut() {
				w.must(w.adopter(unlimited).Follow(w.t.Context(), "a"))
				w.checkCut()
				w.wantError(w.adopter(unlimited).Abort(w.t.Context(), "a"), "already cut")
			} else if w.follow(Following); src.stopped() {
				w.failf("the source stays stopped after a crash at request %d", calls)
			}
		})
	}
}

func TestPauseDoesNotGrowWithData(t *testing.T) {
	var requests [2]int
	for i, keys := range []int{0, 300} {
		following(t, func(w *world, src *fake) {
			for k := range keys {
				src.put(fmt.Sprint("/r/many/", k), "", 0)
			}
			w.follow(Following)
			w.before = func(link, any) error {
				if src.stopped() {
					requests[i]++
				}
				return nil
			}
			w.must(w.cut(unlimited, stopSource))
		})
	}
	if requests[1] > requests[0] {
		t.Errorf("the pauses take %v requests", requests)
	}
}

func TestForcedCutRollsBackPartialRevision(t *testing.T) {
	for _, compact := range []bool{false, true} {
		following(t, func(w *world, src *fake) {
			src.write(deleteOp([]byte("/r/"), []byte("/s")))
			w.dst.opsMax = 4
			w.before = func(l link, _ any) error {
				if rec := w.record("a"); rec.Partial() {
					return errKilled
				}
				return nil
			}
			w.wantError(w.adopter(unlimited).Follow(w.t.Context(), "a"), "killed")
			if w.before, src.down = nil, true; compact {
				w.dst.floor = w.dst.revision
				w.wantError(w.cut(unlimited, CutOptions{Force: true}), "--allow-partial")
			}
			if w.must(w.cut(unlimited, CutOptions{Force: true, AllowPartial: compact})); !compact {
				w.checkCut()
			} else if rec := w.record("a"); rec.Compared.Source != 0 || rec.Whole.Source != 0 {
				w.failf("a partial copy is recorded as %+v", rec)
			}
		})
	}
}

func TestAbortKeepsKeysOfOthers(t *testing.T) {
	inWorld(t, 1, layouts[0], func(w *world) {
		w.create()
		w.dst.put("/blue/theirs", "", 0) // before the prefix is closed
		w.wantError(w.adopter(1000).Follow(w.t.Context(), "a"), "already has the key")
		if w.must(w.adopter(unlimited).Abort(w.t.Context(), "a")); len(w.dst.live) != 1 {
			w.failf("the destination has %v", w.dst.live)
		}
	})
}

func TestFailedCutReopensSourceWithoutDestination(t *testing.T) {
	following(t, func(w *world, src *fake) {
		w.before = func(link, any) error { w.dst.down = w.dst.down || src.stopped(); return nil }
		if w.wantError(w.cut(unlimited, stopSource), "--max-pause"); src.stopped() {
			w.failf("the source stays stopped")
		}
	})
}

func TestFutureTimeDoesNotPostponeCompaction(t *testing.T) {
	following(t, func(w *world, _ *fake) {
		for range 2 {
			s, err := w.adopter(unlimited).takeOver(w.t.Context(), "a")
			if err != nil {
				w.t.Fatal(err)
			}
			if s.close(); time.Until(s.rec.Raised) > 0 {
				w.t.Fatalf("the wait begins at %v", s.rec.Raised)
			}
			s.rec.Raised = time.Now().Add(time.Hour) // for the next session
			if err := s.commit(w.t.Context()); err != nil {
				w.t.Fatal(err)
			}
		}
	})
}

func TestSourceIsReopenedDuringPause(t *testing.T) {
	following(t, func(w *world, src *fake) {
		w.interrupt(func(req any) bool { return src.stopped() && isA[*pb.RangeRequest](req) }, func() { w.locked(func() { clear(src.alarms) }) })
		w.wantError(w.cut(unlimited, stopSource), "accepts writes")
	})
}

func TestTakeoverDuringPauseIsNotBlamedOnSource(t *testing.T) {
	following(t, func(w *world, src *fake) {
		w.interrupt(func(req any) bool { return src.stopped() && isA[*pb.TxnRequest](req) }, func() {
			s, err := w.adopter(unlimited).takeOver(w.t.Context(), "a")
			w.must(err)
			defer s.close()
			w.must(s.reopenSource(w.t.Context()))
		})
		w.wantError(w.cut(unlimited, stopSource), "nothing was cut: "+errSuperseded.Error())
	})
}

func TestJumpBeforePauseLeavesSourceAlone(t *testing.T) {
	following(t, func(w *world, src *fake) {
		w.interrupt(isA[*pb.CompactionRequest], func() {
			w.locked(func() { src.revision = w.record("a").Base })
			w.interrupt(isA[*pb.AlarmRequest], func() { w.failf("the source is stopped") })
		})
		w.wantError(w.cut(unlimited, stopSource), "has jumped")
	})
}

func TestGrantDuringAbortExpires(t *testing.T) {
	following(t, func(w *world, src *fake) {
		src.put("/r/x", "", 7)
		w.interrupt(isA[*pb.LeaseGrantRequest], func() { w.must(w.adopter(unlimited).Abort(w.t.Context(), "a")) })
		if w.wantError(w.adopter(unlimited).Follow(w.t.Context(), "a"), "was aborted"); w.dst.leases[7] >= gate.HeldTTLMin {
			w.failf("a lease stays held: %v", w.dst.leases)
		}
	})
}

// interrupt runs another command just before the first request that matches.
func (w *world) interrupt(matches func(req any) bool, command func()) {
	w.before = func(_ link, req any) error {
		if matches(req) {
			w.before = nil
			w.mu.Unlock()
			defer w.mu.Lock()
			command()
		}
		return nil
	}
}

func isA[T any](req any) bool {
	_, ok := req.(T)
	return ok
}

func readsLeaseTable(req any) bool {
	r, _ := req.(*pb.RangeRequest)
	return bytes.HasPrefix(r.GetKey(), []byte(leasePrefix))
}

// killWhileRevoking kills an adopter whose revocation of lease 7 is in flight, and then reuses that ID in the source.
func (w *world) killWhileRevoking(src *fake) {
	src.leases[7] = 60
	src.put("/r/x", "", 7)
	w.follow(Following)
	src.revoke(7)
	w.before = func(_ link, req any) error {
		if revokes(req) {
			w.late = append(w.late, func() { _, _ = w.dst.serve(req) })
			return errKilled
		}
		return nil
	}
	w.wantError(w.adopter(unlimited).Follow(w.t.Context(), "a"), errKilled.Error())
	w.before, src.leases[7] = nil, 60
	src.put("/r/x", "", 7)
}

func TestLateRevocationSparesRegrantedLease(t *testing.T) {
	for _, beforeCut := range []bool{false, true} {
		following(t, func(w *world, src *fake) {
			if w.killWhileRevoking(src); beforeCut {
				w.interrupt(commitsCut, func() { w.locked(w.late[0]) })
			}
			w.must(w.cut(unlimited, stopSource))
			w.checkCut()
		})
	}
}

// An adopter stalls during its takeover, while another completes the announced revocation and holds the lease again.
func TestStalledTakeoverSparesRegrantedLease(t *testing.T) {
	following(t, func(w *world, src *fake) {
		w.killWhileRevoking(src)
		w.interrupt(readsLeaseTable, func() { w.follow(Following) })
		if err := w.cut(unlimited, stopSource); !errors.Is(err, errSuperseded) || len(w.dst.attached(7)) != 1 {
			w.failf("the stalled cut returns %v, and the lease has the keys %q", err, w.dst.attached(7))
		}
	})
}

// A grant arrives after its lease was dropped, and then the source reuses the ID.
func TestLateGrantIsReplaced(t *testing.T) {
	following(t, func(w *world, src *fake) {
		src.leases[7] = 60
		src.put("/r/x", "", 7)
		w.follow(Following)
		held := w.dst.leases[7]
		src.revoke(7)
		if w.followFor(time.Second); w.dst.leases[7] != 0 {
			w.failf("the ended lease is not dropped")
		}
		w.dst.leases[7], src.leases[7] = held, 60
		src.put("/r/x", "", 7)
		w.must(w.cut(unlimited, stopSource))
		w.checkCut()
	})
}

// A stale lease is in the way of a grant, and a late revocation removes it before the adopter has read its TTL.
func TestVanishingLeaseIsNoConflict(t *testing.T) {
	following(t, func(w *world, src *fake) {
		w.dst.leases[7], src.leases[7] = w.record("a").HeldTTL, 60
		src.put("/r/x", "", 7)
		w.interrupt(isA[*pb.LeaseGrantRequest], func() {
			w.interrupt(isA[*pb.LeaseTimeToLiveRequest], func() { w.locked(func() { w.dst.revoke(7) }) })
		})
		w.must(w.cut(unlimited, stopSource))
		w.checkCut()
	})
}

func TestGenerationSkipsRevokedLeases(t *testing.T) {
	const first = gate.HeldTTLMin + generations - gate.HeldTTLMin%generations
	for age := range int64(generations) {
		old := gate.Hold{HeldTTL: first + 3}
		ttl := nextHeldTTL(first+(3+age)%generations, []gate.Hold{old})
		for range 10 {
			if ttl == old.HeldTTL || !sameAdoption(ttl, first) {
				t.Fatalf("a lease that is %d generations old is followed by the held TTL %d", age, ttl)
			}
			ttl = nextHeldTTL(ttl, nil)
		}
	}
}

// An adopter stalls in a grant, while another drops that lease and holds it again.
func TestStalledGrantSparesRegrantedLease(t *testing.T) {
	following(t, func(w *world, src *fake) {
		src.leases[7] = 60
		src.put("/r/x", "", 7)
		w.interrupt(isA[*pb.LeaseGrantRequest], func() {
			src.revoke(7)
			w.followFor(time.Second)
			src.leases[7] = 60
			src.put("/r/x", "", 7)
			w.followFor(time.Second)
		})
		if err := w.cut(unlimited, stopSource); !errors.Is(err, errSuperseded) || len(w.dst.attached(7)) != 1 {
			w.failf("the stalled cut returns %v, and the lease has the keys %q", err, w.dst.attached(7))
		}
	})
}

func (w *world) followFor(d time.Duration) {
	ctx, cancel := context.WithTimeout(w.t.Context(), d)
	defer cancel()
	if err := w.adopter(unlimited).Follow(ctx, "a"); ctx.Err() == nil {
		w.t.Fatal(err)
	}
}

func TestGrantDuringCutExpires(t *testing.T) {
	following(t, func(w *world, src *fake) {
		src.leases[7] = 60
		src.put("/r/x", "", 7)
		w.interrupt(isA[*pb.LeaseGrantRequest], func() {
			src.revoke(7)
			w.must(w.cut(unlimited, stopSource))
		})
		if w.must(w.adopter(unlimited).Follow(w.t.Context(), "a")); w.dst.leases[7] != 60 {
			w.failf("the lease has the TTL %d, expected 60", w.dst.leases[7])
		}
	})
}

func TestSupersededAdopterLeavesPrefixOpen(t *testing.T) {
	readAfterTakeover := func(req any) bool { return isA[*pb.RangeRequest](req) && !readsLeaseTable(req) }
	for _, stallsAt := range []func(any) bool{readAfterTakeover, isA[*pontoonpb.SettingRecord]} {
		inWorld(t, 1, layouts[0], func(w *world) {
			w.dst.tokens = nil
			w.create()
			w.interrupt(stallsAt, func() { w.must(w.adopter(unlimited).Abort(w.t.Context(), "a")) })
			if w.wantError(w.adopter(unlimited).Follow(w.t.Context(), "a"), "was aborted"); w.dst.anyClosed() {
				w.failf("the prefix stays closed")
			}
		})
	}
}

// A node that has not learned that the prefix is closed acknowledges a write ahead of the copy.
func TestWriteAheadOfCopyIsReported(t *testing.T) {
	inWorld(t, 1, layouts[0], func(w *world) {
		w.create()
		w.follow(Copying)
		w.dst.put("/blue/zz", "", 0)
		w.wantError(w.adopter(10_000).Follow(w.t.Context(), "a"), `"/blue/zz" differs`)
		if w.dst.live["/blue/zz"] == nil {
			w.failf("the key is deleted")
		}
		w.must(w.cut(unlimited, stopSource))
		w.checkCut()
	})
}

func TestLongQuietPeriod(t *testing.T) {
	following(t, func(w *world, _ *fake) {
		w.manual = true
		followed := make(chan error, 1)
		go func() { followed <- w.adopter(unlimited).Follow(w.t.Context(), "a") }()
		time.Sleep(time.Second)
		w.must(w.cut(unlimited, CutOptions{Quiet: patience * 3 / 2, MaxPause: time.Second}))
		w.must(<-followed)
	})
}

// A takeover, or the next commit after a timeout, ends a series that the server is still working on. A step that
// overtakes its predecessor is repeated.
func TestSeriesIsGuarded(t *testing.T) {
	for meanwhile, want := range map[string]int{ownerPrefix: 1, RecordPrefix: 1, "other": 2} {
		inWorld(t, 1, layouts[0], func(w *world) {
			f, first := w.dst, putOp([]byte("a"), nil, 0)
			txn := &pb.TxnRequest{
				Compare: new(session).guards(),
				Success: []*pb.RequestOp{putOp([]byte(RecordPrefix), nil, 0), gate.Series([][]*pb.RequestOp{{first}, {putOp([]byte("b"), nil, 0)}})},
			}
			resp, err := gate.Commit(w.t.Context(), txn, func(_ context.Context, step *pb.TxnRequest) (*pb.TxnResponse, error) {
				if step.Success[0] == first {
					time.Sleep(10 * time.Millisecond)
				}
				w.mu.Lock()
				defer w.mu.Unlock()
				if f.live["a"] != nil {
					f.put(meanwhile, "", 0)
				}
				return f.txn(step)
			})
			w.must(err)
			if kvs := f.at(0, []byte("a"), []byte("c")); len(gate.StepsDone(resp)) != want || len(kvs) != want || kvs[0].CreateRevision > kvs[want-1].CreateRevision {
				w.failf("with a write of %s, the series returns %v, and creates %v", meanwhile, resp, kvs)
			}
		})
	}
}

func TestFullAndFencedSources(t *testing.T) {
	for _, pontoon := range []bool{false, true} {
		following(t, func(w *world, src *fake) {
			src.full, src.pontoon = true, pontoon
			w.before = func(_ link, req any) error {
				if commitsCut(req) {
					return errKilled
				}
				return nil
			}
			if w.wantError(w.cut(unlimited, stopSource), errKilled.Error()); src.stopped() {
				w.failf("the source stays stopped")
			}
			w.before = nil
			w.must(w.cut(unlimited, stopSource))
			w.checkCut()
		})
	}
}

func TestRejectedFenceNamesItsCause(t *testing.T) {
	for code, want := range map[codes.Code]string{codes.FailedPrecondition: "failed to stop the source: ", codes.PermissionDenied: "root role"} {
		following(t, func(w *world, src *fake) {
			src.pontoon = true
			w.before = func(_ link, req any) error {
				if r, ok := req.(*pontoonpb.SettingRecord); ok && strings.HasPrefix(r.Name, gate.FenceSetting) && len(r.Value) > 0 {
					return status.Error(code, "rejected")
				}
				return nil
			}
			w.wantError(w.cut(unlimited, stopSource), want)
		})
	}
}

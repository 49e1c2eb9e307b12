package adopt

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/jump"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// background runs the adopter until wait is called, which returns its error if it has ended by itself.
func (w *world) background() (wait func() error) {
	ctx, cancel := context.WithCancel(w.t.Context())
	ended := make(chan error, 1)
	go func() {
		if err := w.adopter(unlimited).Follow(ctx, "a"); ctx.Err() == nil {
			ended <- err
		}
		close(ended)
	}()
	time.Sleep(time.Second)
	wait = func() error { cancel(); return <-ended }
	w.t.Cleanup(func() { _ = wait() })
	return wait
}

func (w *world) wantTrouble(want string) {
	w.t.Helper()
	w.locked(func() {
		rec := w.record("a")
		if got, _ := rec.Trouble(time.Now()); !strings.Contains(got, want) || want == "" && got != "" {
			w.failf("the trouble is %q, expected %q", got, want)
		}
	})
}

func compactAll(stores ...*fake) {
	for _, f := range stores {
		f.revision += 2
		f.floor = f.revision
	}
}

func TestSourceIsRestoredUnderRunningAdopter(t *testing.T) {
	for writes := range 3 {
		following(t, func(w *world, src *fake) {
			restore := src.backup()
			src.put("/r/undone", "", 0)
			wait := w.background()
			w.locked(func() {
				w.manual = true // the record keeps describing the first history
				restore()
				for range writes {
					src.put("/r/new", "", 0)
				}
			})
			time.Sleep(time.Second)
			w.wantError(wait(), "--recopy")
			w.wantTrouble("restored or replaced")
			w.wantError(w.cut(unlimited, CutOptions{Force: true}), "still responds")
			src.down = true
			if w.must(w.cut(unlimited, CutOptions{Force: true})); w.dst.live["/blue/undone"] == nil || w.dst.live["/blue/new"] != nil {
				w.failf("the copy does not have the first history")
			}
		})
	}
}

// The restore undoes only a deletion, so the witness is intact.
func TestBrokenWatchRepeatsComparison(t *testing.T) {
	following(t, func(w *world, src *fake) {
		restore := src.backup()
		src.write(deleteOp([]byte("/r/~"), nil))
		wait := w.background()
		w.locked(func() { restore(); src.revision++; w.manual = true })
		time.Sleep(time.Second)
		w.wantError(wait(), "differs from the source")
	})
}

func TestRecopyDoesNotFollowAnotherHistory(t *testing.T) {
	for _, empty := range []bool{false, true} {
		following(t, func(w *world, src *fake) {
			if src.erase(); !empty {
				src.put("/r/~", "other", 0)
			}
			src.revision += 1000
			compactAll(src)
			w.wantError(w.cut(unlimited, stopSource), "--recopy")
		})
	}
}

// The source is restored as with --bump-revision --mark-compacted, and loses only a new key.
func TestLostKeyIsNotTakenForDeleted(t *testing.T) {
	for _, recopying := range []bool{false, true} {
		following(t, func(w *world, src *fake) {
			restore := src.backup()
			src.put("/r/zz", "", 0)
			if w.follow(Following); recopying {
				compactAll(src)
				w.follow(Copying)
				rec := w.record("a")
				rec.Witness, rec.WitnessKept = Witness{}, false // as if 0.8.0 had stopped within its first page
				rec.Witness.note(&mvccpb.KeyValue{Key: []byte("~"), CreateRevision: 2, ModRevision: 2, Value: src.live["/r/~"].Value})
				w.dst.put(RecordPrefix+"a", string(encode(rec)), 0)
			}
			restore()
			src.revision += 1000
			compactAll(src)
			w.wantError(w.background()(), `lacks 1 key of the copy, such as "/r/zz"`)
			w.wantTrouble("lacks 1 key")
			w.wantError(w.cut(unlimited, stopSource), "--accept-deletions")
			src.down = true
			if w.must(w.cut(unlimited, CutOptions{Force: true})); w.dst.live["/blue/zz"] == nil {
				w.failf("the copy has lost the key too")
			}
		})
	}
}

func TestDeletionDuringGap(t *testing.T) {
	for name, tc := range map[string]struct {
		lease                              int64
		witness, history, accept, reported bool
	}{
		"the newest put is current":        {witness: true},
		"the newest put is in the history": {history: true},
		"the operator agrees":              {accept: true, reported: true},
		"the key has a lease":              {lease: 7, reported: true},
	} {
		following(t, func(w *world, src *fake) {
			src.leases[7] = 60
			if src.put("/r/x", "", tc.lease); tc.witness {
				src.put("/r/y", "", 0)
			}
			w.follow(Following)
			src.write(deleteOp([]byte("/r/x"), nil))
			if src.revision += replayMax; !tc.history {
				compactAll(src)
			}
			a, notices := w.adopter(unlimited), ""
			a.AcceptDeletions, a.Notice = tc.accept, func(text string) { notices += text }
			_, err := a.Cut(w.t.Context(), []string{"a"}, stopSource)
			if err != nil || strings.Contains(notices, "deleting 1 key") != tc.reported {
				w.failf("%s: %v; notices: %s", name, err, notices)
			}
			w.checkCut()
		})
	}
}

func TestChangeOfCopyAfterComparison(t *testing.T) {
	following(t, func(w *world, _ *fake) {
		w.manual = true
		w.interrupt(isA[*pb.AlarmRequest], func() { w.locked(func() { w.dst.put("/blue/~", "", 0) }) })
		w.wantError(w.cut(unlimited, stopSource), "differs from the source")
	})
}

func TestSourcePassesBase(t *testing.T) {
	for _, o := range []CutOptions{stopSource, {Force: true}} {
		following(t, func(w *world, src *fake) {
			src.revision = w.record("a").Base
			src.put("/r/x", "", 0)
			if w.follow(Following); w.dst.revision > src.revision+jump.Adoption {
				w.failf("the destination jumps before the cut")
			}
			src.down = o.Force
			w.must(w.cut(unlimited, o))
			if w.checkCut(); w.dst.live["/blue/~"].ModRevision < src.revision+jump.Adoption {
				w.failf("the key %v has a revision that the source can reach", w.dst.live["/blue/~"])
			}
		})
	}
}

// Both sides compact while no adopter runs. The source is then lost at some request of the new scan.
func TestStandbySurvivesRecopy(t *testing.T) {
	for _, changed := range []bool{false, true} {
		for calls := 10; calls < 80; calls += 7 {
			following(t, func(w *world, src *fake) {
				if changed {
					src.put("/r/a/0", "new", 0)
				}
				compactAll(src, w.dst)
				w.wantError(w.adopter(calls).Follow(w.t.Context(), "a"), errKilled.Error())
				if src.down = true; !changed {
					compactAll(w.dst) // nothing may need a rollback
				}
				w.must(w.cut(unlimited, CutOptions{Force: true}))
				w.checkCut()
			})
		}
	}
}

func TestDeadStandbyIsReported(t *testing.T) {
	following(t, func(w *world, src *fake) {
		wait := w.background()
		w.wantTrouble("")
		w.locked(func() { src.down = true })
		time.Sleep(75 * time.Second)
		w.wantTrouble("behind its source: source of a: lost")
		w.locked(func() { src.down = false })
		time.Sleep(5 * time.Second)
		w.wantTrouble("")
		w.locked(func() { src.put("/r/x", "k8s:enc:", 0) })
		time.Sleep(time.Second)
		w.wantError(wait(), "encrypted")
		w.wantTrouble("encrypted")
	})
}

func TestPrefixInUseIsKept(t *testing.T) {
	following(t, func(w *world, _ *fake) {
		w.manual = true
		clear(w.dst.closed)
		w.dst.put("/blue/new", "", 0)
		for range 2 {
			w.wantError(w.adopter(unlimited).Abort(w.t.Context(), "a"), "may be in use")
			w.wantError(w.cut(unlimited, stopSource), "may be in use")
		}
		w.must(w.cut(unlimited, CutOptions{Force: true}))
		if w.dst.live["/blue/new"] == nil || slices.Max(slices.Collect(maps.Values(w.dst.leases))) >= gate.HeldTTLMin {
			w.failf("the destination has %v and %v", w.dst.live, w.dst.leases)
		}
	})
}

func TestRecordOfRelease04(t *testing.T) {
	following(t, func(w *world, src *fake) {
		r := w.record("a")
		w.dst.put(RecordPrefix+"a", fmt.Sprintf(`{"name":"a","from":{},"prefix":"/r/","as":"/blue/","phase":"following","clusterID":2,`+
			`"heldTTL":%d,"base":200000000000,"raised":%s,"applied":%d,"ahead":%[3]d,"whole":%s,"compared":%[4]s,"covered":true}`,
			r.HeldTTL, encode(r.Raised), r.Applied, encode(r.Whole)), 0)
		src.put("/r/x", "", 0)
		w.specs = []Spec{{Name: "a", Prefix: "/r/", As: "/blue/", Unordered: true}}
		a := w.adopter(unlimited)
		a.Unordered = true
		_, err := a.Cut(w.t.Context(), []string{"a"}, stopSource)
		w.must(err)
		w.checkCut()
	})
}

func TestLeftoverLeases(t *testing.T) {
	inWorld(t, 1, layouts[0], func(w *world) {
		a, src := w.adopter(unlimited), w.sources["a"]
		src.leases[7], w.dst.leases[7] = 60, 60
		src.put("/r/x", "", 7)
		p, err := a.Plan(w.t.Context(), w.specs[0])
		w.must(err)
		w.dst.put("/theirs", "", 7)
		w.wantError(a.Create(w.t.Context(), p), "already has a lease")
		w.dst.write(deleteOp([]byte("/theirs"), nil))
		w.must(a.Create(w.t.Context(), p))
		w.must(w.cut(unlimited, stopSource))
		w.checkCut()
	})
}

func TestNamespace(t *testing.T) {
	inWorld(t, 1, []Spec{{Name: "a", Prefix: "/r/", As: "blue/r/", User: "u", Namespace: "blue"}}, func(w *world) {
		w.sources["a"].put("/r/secret", "k8s:enc:aesgcm:v1:", 0)
		renamed := w.specs[0]
		renamed.As = "blue/s/"
		_, err := w.adopter(unlimited).Plan(w.t.Context(), renamed)
		w.wantError(err, "encrypted")
		w.create()
		w.must(w.cut(unlimited, stopSource))
		w.checkCut()
		for id := range w.dst.leases {
			if o := w.dst.owners[id]; o.GetUser() != "u" || string(o.GetNamespace()) != "blue" {
				w.failf("lease %d belongs to %v", id, o)
			}
		}
	})
}

func TestExposedPartialCopyCanBeForgotten(t *testing.T) {
	inWorld(t, 1, layouts[0], func(w *world) {
		w.create()
		w.follow(Copying)
		w.unchecked = true
		clear(w.dst.closed)
		a, keys := w.adopter(1000), len(w.dst.at(0, []byte("/"), []byte("0")))
		w.wantError(a.Follow(w.t.Context(), "a"), "adopt forget")
		w.must(a.Forget(w.t.Context(), "a"))
		if len(w.dst.live) != keys || slices.Max(slices.Collect(maps.Values(w.dst.leases))) >= gate.HeldTTLMin {
			w.failf("the destination has %v and %v", w.dst.live, w.dst.leases)
		}
	})
}

// Releases up to 0.9.0 stored a text under NAME, which must not replace the name.
func TestRecordWithNeeds(t *testing.T) {
	r, err := DecodeRecord(&mvccpb.KeyValue{Value: []byte(`{"name":"a","NAME":"this adoption needs a pontoon newer than 0.4.0"}`)})
	if err != nil || r.Name != "a" || r.Needs != "" {
		t.Errorf("got %+v: %v", r, err)
	}
}

func TestCompactionDuringRollbackKeepsLeasedKeys(t *testing.T) {
	following(t, func(w *world, src *fake) {
		rec := w.record("a")
		rec.Ahead++
		w.manual = true
		w.dst.put(RecordPrefix+"a", string(encode(rec)), 0)
		src.down = true
		w.interrupt(func(req any) bool {
			r, _ := req.(*pb.RangeRequest)
			return r.GetRevision() != 0 && string(r.Key) > "/blue/z"
		}, func() { compactAll(w.dst) })
		w.wantError(w.cut(unlimited, CutOptions{Force: true}), "--allow-partial")
		w.checkSame("left", &w.specs[0], Point{})
	})
}

func TestLongGapIsNotReplayed(t *testing.T) {
	following(t, func(w *world, src *fake) {
		src.put("/r/x", "", 0)
		src.revision += replayMax
		w.follow(Copying)
		w.must(w.cut(unlimited, stopSource))
		w.checkCut()
	})
}

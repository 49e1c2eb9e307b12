package adopt

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// reopens reports whether a request clears an alarm or removes a fence.
func reopens(req any) bool {
	if setting, ok := req.(*pontoonpb.SettingRecord); ok {
		return strings.HasPrefix(setting.Name, gate.FenceSetting) && len(setting.Value) == 0
	}
	alarm, _ := req.(*pb.AlarmRequest)
	return alarm.GetAction() == pb.AlarmRequest_DEACTIVATE
}

// stalls are the ways in which a process loses time. Go's timers do not notice a suspension.
var stalls = map[string]func(*world, time.Duration){
	"stopped": func(w *world, d time.Duration) { w.unlocked(func() { time.Sleep(d) }) },
	"suspended": func(w *world, d time.Duration) {
		w.clock.Jump(d)
		w.unlocked(func() { time.Sleep(2 * deadlinePoll) })
	},
	"seen only by the wall clock": func(w *world, d time.Duration) {
		w.clock.SetRate(0)
		defer w.clock.SetRate(1)
		w.unlocked(func() { time.Sleep(d) })
	},
}

// eachStall runs a test for each kind of stall and of source.
func eachStall(t *testing.T, test func(w *world, src *fake, stall func(time.Duration))) {
	for name, stall := range stalls {
		for _, pontoon := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s/pontoon=%t", name, pontoon), func(t *testing.T) {
				following(t, func(w *world, src *fake) {
					w.unchecked = true
					src.pontoon = pontoon
					test(w, src, func(d time.Duration) { stall(w, d) })
				})
			})
		}
	}
}

// unlocked lets other processes run during a call of world.before.
func (w *world) unlocked(f func()) {
	w.mu.Unlock()
	defer w.mu.Lock()
	f()
}

// failOnceStopped fails the first request after a source was stopped. It calls then before that, with the world locked.
func (w *world) failOnceStopped(src *fake, then func()) {
	w.before = func(link, any) error {
		if !src.stopped() {
			return nil
		}
		w.before = nil
		then()
		return errKilled
	}
}

// talkative returns an adopter that collects its notices.
func (w *world) talkative() (*Adopter, *strings.Builder) {
	var said strings.Builder
	a := w.adopter(unlimited)
	a.Notice = func(text string) { said.WriteString(text + "\n") }
	return a, &said
}

func (w *world) cutOnly(o CutOptions, names ...string) error {
	_, err := w.adopter(unlimited).Cut(w.t.Context(), names, o)
	return err
}

func (w *world) openByHand(name string) {
	w.locked(func() { delete(w.dst.closed, gate.ClosedSetting+name) })
}

// force follows the manual for a prefix that was opened by hand.
func (w *world) force(name string) {
	w.openByHand(name)
	w.must(w.cutOnly(CutOptions{Force: true}, name))
}

func (w *world) wantStopped(src *fake, want bool) {
	w.t.Helper()
	if src.stopped() != want {
		w.t.Fatalf("the source is stopped: %t, expected %t", !want, want)
	}
}

func (w *world) wantSaid(said *strings.Builder, text string) {
	w.t.Helper()
	if !strings.Contains(said.String(), text) {
		w.t.Fatalf("the command says %q, expected %q", said, text)
	}
}

func TestLateCutNeedsAnswer(t *testing.T) {
	eachStall(t, func(w *world, src *fake, stall func(time.Duration)) {
		w.failOnceStopped(src, func() {
			stall(stopSource.MaxPause + stallTolerance + 100*time.Millisecond)
			w.dst.down = true
		})
		a, said := w.talkative()
		_, err := a.Cut(w.t.Context(), []string{"a"}, stopSource)
		w.wantStopped(src, true)
		rec := w.record("a")
		w.wantError(err, rec.ReopenCommand())
		w.wantSaid(said, rec.ReopenCommand())

		w.dst.down = false
		w.follow(Following)
		w.wantStopped(src, false)
	})
}

func TestPunctualCutNeedsNoAnswer(t *testing.T) {
	o := stopSource
	o.Quiet = 3 * time.Second
	eachStall(t, func(w *world, src *fake, stall func(time.Duration)) {
		w.failOnceStopped(src, func() {
			stall(o.MaxPause + o.Quiet + stallTolerance/2)
			w.dst.down = true
		})
		w.wantError(w.cut(unlimited, o), errKilled.Error())
		w.wantStopped(src, false)
	})
}

func TestLateCutReopensWithAnswer(t *testing.T) {
	eachStall(t, func(w *world, src *fake, stall func(time.Duration)) {
		w.failOnceStopped(src, func() { stall(time.Hour) })
		w.wantError(w.cut(unlimited, stopSource), "nothing was cut: ")
		w.wantStopped(src, false)
	})
}

// The cut fails on time, and stalls between its check and its request.
func TestStalledReopeningIsCanceled(t *testing.T) {
	for _, reachable := range []bool{false, true} {
		eachStall(t, func(w *world, src *fake, stall func(time.Duration)) {
			w.failOnceStopped(src, func() {
				w.dst.down = !reachable
				w.interrupt(reopens, func() {
					w.locked(func() {
						w.dst.down = false
						stall(time.Hour)
					})
					w.openByHand("a") // a forced cut would wait, until even Go's timers have expired
					w.locked(func() { w.dst.down = !reachable })
				})
			})
			_ = w.cut(unlimited, stopSource)
			w.wantStopped(src, true)
		})
	}
}

// Both sides are unreachable when the cut fails, and only the source returns.
func TestRetriesEndWithGrace(t *testing.T) {
	grace := stopSource.MaxPause + reopenGrace
	for outage, wantStopped := range map[time.Duration]bool{grace - 3*time.Second: false, grace + 100*time.Millisecond: true} {
		following(t, func(w *world, src *fake) {
			w.failOnceStopped(src, func() {
				w.dst.down = true
				src.down = true
				time.AfterFunc(outage, func() { w.locked(func() { src.down = false }) })
			})
			w.wantError(w.cut(unlimited, stopSource), errKilled.Error())
			w.wantStopped(src, wantStopped)
		})
	}
}

// The request is held up until after the grace period, but for less than the lifetime of an answer.
func TestRequestEndsWithGrace(t *testing.T) {
	eachStall(t, func(w *world, src *fake, stall func(time.Duration)) {
		w.failOnceStopped(src, func() {
			stall(stopSource.MaxPause + stallTolerance*3/4)
			w.dst.down = true
			w.interrupt(reopens, func() { w.locked(func() { stall(reopenGrace - answerWait - stallTolerance/2) }) })
		})
		w.wantError(w.cut(unlimited, stopSource), errKilled.Error())
		w.wantStopped(src, true)
	})
}

// The source is unreachable while a command tries to reopen it, so the operator opens the prefix.
func TestEachRetryAsksAgain(t *testing.T) {
	for name, command := range map[string]func(*world) error{
		"cut":   func(w *world) error { return w.cut(unlimited, stopSource) },
		"start": func(w *world) error { return w.adopter(1000).Follow(w.t.Context(), "a") },
		"abort": func(w *world) error { return w.adopter(unlimited).Abort(w.t.Context(), "a") },
	} {
		t.Run(name, func(t *testing.T) {
			following(t, func(w *world, src *fake) {
				w.unchecked = true
				w.killCut(src)
				w.before = func(_ link, req any) error {
					if !reopens(req) {
						return nil
					}
					w.before = nil
					w.unlocked(func() { w.openByHand("a") })
					return errLost
				}
				_ = command(w)
				w.wantStopped(src, true)
			})
		})
	}
}

// No check can stop a request that has left the machine.
func TestLateReopeningIsReported(t *testing.T) {
	for _, reachable := range []bool{false, true} {
		following(t, func(w *world, src *fake) {
			w.unchecked = true
			w.failOnceStopped(src, func() {
				w.interrupt(reopens, func() {
					w.force("a")
					w.locked(func() { w.dst.down = !reachable })
					w.clock.Jump(time.Hour)
				})
			})
			a, said := w.talkative()
			_, _ = a.Cut(w.t.Context(), []string{"a"}, stopSource)
			if !src.stopped() {
				w.wantSaid(said, "the source accepts writes again")
			}
		})
	}
}

// Neither the waits for the destination nor a lost source may use up the grace period of the other sources.
func TestJointCutReopensAllSourcesWithoutAnswer(t *testing.T) {
	var specs []Spec
	for name := range strings.SplitSeq("abcdefgh", "") {
		specs = append(specs, Spec{Name: name, Prefix: "/r/", As: "/" + name + "/"})
	}
	inWorld(t, 1, specs, func(w *world) {
		w.unchecked = true
		w.create()
		w.follow(Following)
		time.Sleep(keepHistory)
		w.before = func(l link, req any) error {
			if w.sources["h"].stopped() {
				w.dst.down = true
			}
			if l.to == w.sources["a"] && reopens(req) {
				w.unlocked(func() { time.Sleep(reopenGrace) })
			}
			return nil
		}
		w.wantError(w.cut(unlimited, stopSource), "--max-pause")
		for name, src := range w.sources {
			w.wantStopped(src, name == "a")
		}
	})
}

// sharing runs a test on the adoptions a and b of one source, and c of another.
func sharing(t *testing.T, test func(w *world, src *fake)) {
	specs := []Spec{
		{Name: "a", Prefix: "/r/", As: "/blue/"},
		{Name: "b", Prefix: "/other/", As: "/green/"},
		{Name: "c", Prefix: "/r/", As: "/red/"},
	}
	inWorld(t, 1, specs, func(w *world) {
		src := w.sources["a"]
		w.sources["b"] = src
		w.unchecked = true
		w.create()
		w.follow(Following)
		time.Sleep(keepHistory)
		test(w, src)
	})
}

// dropStamps rewrites a record as 0.7.0 stores it, at its present revision.
func (w *world) dropStamps(name string) {
	kv := w.dst.live[RecordPrefix+name]
	var fields map[string]json.RawMessage
	w.must(json.Unmarshal(kv.Value, &fields))
	delete(fields, "stoppedAt")
	delete(fields, "forcedAt")
	kv.Value = encode(fields)
}

// killCutOf kills a cut at its first request after it has stopped a source.
func (w *world) killCutOf(src *fake, names ...string) {
	w.before = func(l link, _ any) error {
		if src.stopped() {
			l.calls = 0
		}
		return nil
	}
	w.wantError(w.cutOnly(stopSource, names...), errKilled.Error())
	w.before = nil
}

// reopeners are the commands that undo the stop of a killed cut of a.
var reopeners = map[string]func(w *world){
	"start": func(w *world) { w.followFor(time.Minute) },
	"abort": func(w *world) { w.must(w.adopter(unlimited).Abort(w.t.Context(), "a")) },
	"failed cut": func(w *world) {
		w.before = func(_ link, req any) error {
			if commitsCut(req) {
				return errKilled
			}
			return nil
		}
		w.wantError(w.cutOnly(stopSource, "a"), errKilled.Error())
		w.before = nil
		w.followFor(time.Minute)
	},
}

func TestForcedCutKeepsSharedSourceStopped(t *testing.T) {
	for name, afterwards := range map[string]func(w *world){
		"kept":      func(*world) {},
		"forgotten": func(w *world) { w.must(w.adopter(unlimited).Forget(w.t.Context(), "b")) },
		"by 0.7.0": func(w *world) {
			w.dropStamps("a")
			w.dropStamps("b")
		},
	} {
		for command, reopen := range reopeners {
			t.Run(name+"/"+command, func(t *testing.T) {
				sharing(t, func(w *world, src *fake) {
					w.killCutOf(src, "a", "b")
					w.force("b")
					afterwards(w)
					reopen(w)
					w.wantStopped(src, true)
				})
			})
		}
	}
}

func TestOtherCutsDoNotKeepSourceStopped(t *testing.T) {
	for name, history := range map[string]func(w *world, src *fake){
		"forced, of another etcd": func(w *world, src *fake) {
			w.killCutOf(src, "a")
			w.force("c")
		},
		"not forced": func(w *world, src *fake) {
			w.killCutOf(src, "a")
			w.must(w.cutOnly(CutOptions{Quiet: time.Second, MaxPause: time.Second}, "b"))
		},
		"forced earlier, and repeated and forgotten later": func(w *world, src *fake) {
			w.force("b")
			w.killCutOf(src, "a")
			w.must(w.cutOnly(CutOptions{Force: true}, "b"))
			w.must(w.adopter(unlimited).Forget(w.t.Context(), "b"))
		},
		"forced earlier by 0.7.0": func(w *world, src *fake) {
			w.force("b")
			w.killCutOf(src, "a")
			w.dropStamps("b")
		},
		"forced during an earlier stop": func(w *world, src *fake) {
			w.killCutOf(src, "a")
			w.force("b")
			w.must(w.adopter(unlimited).Forget(w.t.Context(), "b"))
			clear(src.alarms)
			w.killCutOf(src, "a")
		},
		"forced, of keys outside the fence": func(w *world, src *fake) {
			src.pontoon = true
			w.killCutOf(src, "a")
			w.force("b")
		},
	} {
		for command, reopen := range reopeners {
			t.Run(name+"/"+command, func(t *testing.T) {
				sharing(t, func(w *world, src *fake) {
					history(w, src)
					reopen(w)
					w.wantStopped(src, false)
				})
			})
		}
	}
}

func TestRestOfJointCutCanBeCompleted(t *testing.T) {
	sharing(t, func(w *world, src *fake) {
		w.killCutOf(src, "a", "b")
		w.force("b")
		w.before = func(link, any) error {
			if !src.stopped() {
				w.failf("both sides accept writes")
			}
			return nil
		}
		a, said := w.talkative()
		_, err := a.Cut(w.t.Context(), []string{"a", "b"}, stopSource)
		w.must(err)
		w.wantSaid(said, "the source stays stopped, because the cut of b was forced")
		w.checkSame("cut", &w.specs[0], Point{})
	})
}

// A cut stalls after its first alarm, and still reaches the destination when it resumes.
func TestStalledCutKeepsSharedSourceStopped(t *testing.T) {
	for want, meanwhile := range map[string]func(w *world){
		"the cut of b was forced": func(w *world) { w.force("b") },
		"may be in use":           func(w *world) { w.openByHand("b") },
		"no client of b": func(w *world) {
			w.force("b")
			w.must(w.adopter(unlimited).Forget(w.t.Context(), "b"))
		},
	} {
		for _, names := range [][]string{{"a"}, {"a", "b"}} {
			sharing(t, func(w *world, src *fake) {
				w.failOnceStopped(src, func() { w.unlocked(func() { meanwhile(w) }) })
				err := w.cutOnly(stopSource, names...)
				w.wantStopped(src, true)
				w.wantError(err, want)
			})
		}
	}
}

func TestFailedCutIgnoresPrefixThatWasOpenBefore(t *testing.T) {
	sharing(t, func(w *world, src *fake) {
		w.openByHand("b")
		w.failOnceStopped(src, func() {})
		w.wantError(w.cutOnly(stopSource, "a"), "nothing was cut: ")
		w.wantStopped(src, false)
	})
}

func TestForcedCutKeepsFenceOfItsKeys(t *testing.T) {
	inWorld(t, 1, []Spec{{Name: "a", Prefix: "/q/", As: "/blue/"}, {Name: "b", Prefix: "/q/b/", As: "/green/"}}, func(w *world) {
		src := w.sources["a"]
		src.pontoon = true
		w.sources["b"] = src
		w.unchecked = true
		w.create()
		w.follow(Following)
		w.killCutOf(src, "a")
		w.force("b")
		w.followFor(time.Minute)
		w.wantStopped(src, true)
	})
}

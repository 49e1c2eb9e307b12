package adopt

import (
	"fmt"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

const reopenedWarning = "warning: the source accepts writes again"

func (w *world) forget(name string) { w.must(w.adopter(unlimited).Forget(w.t.Context(), name)) }

// eachReopener runs each command that undoes the stop of a after a history, and checks the state of the source.
func eachReopener(t *testing.T, wantStopped bool, history func(w *world, src *fake)) {
	for command, reopen := range reopeners {
		t.Run(command, func(t *testing.T) {
			sharing(t, func(w *world, src *fake) {
				history(w, src)
				reopen(w)
				w.wantStopped(src, wantStopped)
			})
		})
	}
}

func TestStopOutlastsForgottenOpenPrefix(t *testing.T) {
	eachReopener(t, true, func(w *world, src *fake) {
		w.killCutOf(src, "a", "b")
		w.openByHand("b")
		w.forget("b")
	})
}

func TestForgottenPrefixOfOtherEtcdKeepsNoStop(t *testing.T) {
	eachReopener(t, false, func(w *world, src *fake) {
		w.killCutOf(src, "a")
		w.openByHand("c")
		w.forget("c")
	})
}

// An adopter of 0.7.0 rewrites the record after the forced cut, so its last write does not date the stop.
func TestUndatedStopPrecedesForcedCut(t *testing.T) {
	eachReopener(t, true, func(w *world, src *fake) {
		w.killCutOf(src, "a", "b")
		w.force("b")
		w.dst.put(RecordPrefix+"a", string(w.dst.live[RecordPrefix+"a"].Value), 0)
		w.dropStamps("a")
	})
}

func TestPrefixOpenedBeforeKilledCutKeepsNoStop(t *testing.T) {
	for _, forgotten := range []bool{false, true} {
		t.Run(fmt.Sprint("forgotten=", forgotten), func(t *testing.T) {
			sharing(t, func(w *world, src *fake) {
				w.openByHand("b")
				w.killCutOf(src, "a")
				if forgotten {
					w.forget("b")
				}
				w.must(w.adopter(unlimited).Abort(w.t.Context(), "a"))
				w.wantStopped(src, false)
			})
		})
	}
}

func TestRefusalForOpenPrefixSaysHowToReopen(t *testing.T) {
	for _, opened := range []string{"a", "b"} {
		sharing(t, func(w *world, src *fake) {
			w.killCutOf(src, "a")
			w.openByHand(opened)
			w.wantError(w.adopter(unlimited).Follow(w.t.Context(), "a"), "etcdctl alarm disarm")
			w.wantStopped(src, true)
		})
	}
}

// A prefix is opened by hand while the request to reopen is in flight, and before its answer has expired.
func TestReopeningIsCheckedAfterwards(t *testing.T) {
	for name, command := range map[string]func(*world, *Adopter, *fake, func()){
		"failed cut": func(w *world, a *Adopter, src *fake, arm func()) {
			w.failOnceStopped(src, arm)
			_, _ = a.Cut(w.t.Context(), []string{"a"}, stopSource)
		},
		"abort": func(w *world, a *Adopter, src *fake, arm func()) {
			w.killCutOf(src, "a")
			arm()
			w.must(a.Abort(w.t.Context(), "a"))
		},
	} {
		for opened, wantWarnings := range map[string]int{"b": 1, "c": 0} {
			t.Run(name+"/"+opened, func(t *testing.T) {
				sharing(t, func(w *world, src *fake) {
					a, said := w.talkative()
					command(w, a, src, func() { w.interrupt(reopens, func() { w.openByHand(opened) }) })
					w.wantStopped(src, false)
					if strings.Count(said.String(), reopenedWarning) != wantWarnings {
						w.t.Errorf("the command says %q, expected %d warnings", said, wantWarnings)
					}
				})
			})
		}
	}
}

// The cut stalls for less than --max-pause, and then cannot ask whether it was forced.
func TestStalledCutCannotReopenAfterForce(t *testing.T) {
	o := stopSource
	o.MaxPause = time.Minute
	for _, forced := range []string{"a", "b"} {
		sharing(t, func(w *world, src *fake) {
			w.failOnceStopped(src, func() {
				w.unlocked(func() { w.force(forced) })
				w.dst.down = true
			})
			w.wantError(w.cutOnly(o, "a"), "etcdctl alarm disarm")
			w.wantStopped(src, true)
		})
	}
}

// The cut stalls for less than --max-pause, so it cannot know that its prefix was opened by hand.
func TestReopeningWithoutAnswerIsReported(t *testing.T) {
	o := stopSource
	o.MaxPause = time.Minute
	sharing(t, func(w *world, src *fake) {
		w.failOnceStopped(src, func() {
			w.unlocked(func() {
				time.Sleep(20 * time.Second)
				w.openByHand("a")
			})
			w.dst.down = true
		})
		a, said := w.talkative()
		_, err := a.Cut(w.t.Context(), []string{"a"}, o)
		w.wantStopped(src, false)
		w.wantSaid(said, reopenedWarning)
		if err == nil || strings.Contains(err.Error(), "both sides may reject writes") {
			w.t.Errorf("the cut returns %v", err)
		}
	})
}

// A repeated cut undoes the stop of a killed one, makes its own, and then stalls and loses the destination.
func TestEarlierReopeningDoesNotCountForNewStop(t *testing.T) {
	sharing(t, func(w *world, src *fake) {
		w.killCutOf(src, "a")
		w.before = func(link, any) error {
			if !src.stopped() {
				w.failOnceStopped(src, func() {
					w.clock.Jump(time.Hour)
					w.dst.down = true
				})
			}
			return nil
		}
		w.wantError(w.cutOnly(stopSource, "a"), "etcdctl alarm disarm")
		w.wantStopped(src, true)
	})
}

// A forced cut relies on the stop of a killed cut, which is repeated and fails before or after it reaches the source.
func TestRepeatedCutKeepsEarlierStop(t *testing.T) {
	for name, fails := range map[string]func(req any) bool{
		"before": isA[*pb.AlarmRequest],
		"after":  commitsCut,
	} {
		t.Run(name, func(t *testing.T) {
			sharing(t, func(w *world, src *fake) {
				w.killCutOf(src, "a")
				w.force("b")
				w.before = func(_ link, req any) error {
					alarm, _ := req.(*pb.AlarmRequest)
					lists := alarm != nil && alarm.Action == pb.AlarmRequest_GET
					if fails(req) && !lists {
						return errKilled
					}
					return nil
				}
				a, said := w.talkative()
				_, err := a.Cut(w.t.Context(), []string{"a"}, stopSource)
				w.wantError(err, errKilled.Error())
				if recorded := w.record("a").Alarm; len(src.alarms) != 1 || !src.alarms[recorded] {
					w.t.Errorf("the source has the alarms %v, and the record has %d", src.alarms, recorded)
				}
				if strings.Contains(said.String(), reopenedWarning) {
					w.t.Errorf("the cut says %q", said)
				}
			})
		})
	}
}

package adopt

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
)

// killCut kills a cut of all adoptions at its first request after it has stopped a source.
func (w *world) killCut(src *fake) {
	w.manual = true
	w.before = func(l link, _ any) error {
		if src.stopped() {
			l.calls = 0
		}
		return nil
	}
	w.wantError(w.cut(unlimited, stopSource), errKilled.Error())
	w.before = nil
}

func TestRepeatedCutLeavesSourceOfOpenedPrefixStopped(t *testing.T) {
	following(t, func(w *world, src *fake) {
		w.killCut(src)
		clear(w.dst.closed)
		w.wantError(w.cut(unlimited, stopSource), "the source of a may still reject writes")
		w.wantError(w.adopter(unlimited).Abort(w.t.Context(), "a"), "may be in use")
		if !src.stopped() {
			w.failf("both sides accept writes")
		}
	})
}

func TestRepeatedCutOfClosedPrefixSucceeds(t *testing.T) {
	following(t, func(w *world, src *fake) {
		w.killCut(src)
		w.must(w.cut(unlimited, stopSource))
		w.checkCut()
	})
}

// The prefix is opened by hand while a cut has stopped the source, and then that cut fails.
func TestFailedCutLeavesSourceOfOpenedPrefixStopped(t *testing.T) {
	following(t, func(w *world, src *fake) {
		w.manual = true
		w.before = func(link, any) error {
			if src.stopped() {
				clear(w.dst.closed)
				w.before = nil
				return errKilled
			}
			return nil
		}
		w.wantError(w.cut(unlimited, stopSource), "the source of a may still reject writes")
		if !src.stopped() {
			w.failf("both sides accept writes")
		}
	})
}

// A cut stalls after it has stopped the source. The operator opens the prefix by hand, and applies one of the remedies for that.
func TestStalledCutLeavesSourceOfEndedAdoptionStopped(t *testing.T) {
	for name, remedy := range map[string]func(*world) error{
		"force":  func(w *world) error { return w.cut(unlimited, CutOptions{Force: true}) },
		"forget": func(w *world) error { return w.adopter(unlimited).Forget(w.t.Context(), "a") },
	} {
		t.Run(name, func(t *testing.T) {
			following(t, func(w *world, src *fake) {
				w.unchecked = true
				w.before = func(link, any) error {
					if src.stopped() {
						clear(w.dst.closed)
						w.before = nil
						w.mu.Unlock()
						defer w.mu.Lock()
						time.Sleep(stopSource.MaxPause)
						if err := remedy(w); err != nil {
							w.failf("the remedy fails: %v", err)
						}
					}
					return nil
				}
				if err := w.cut(unlimited, stopSource); !src.stopped() {
					w.failf("both sides accept writes, and the cut returns %v", err)
				}
			})
		})
	}
}

// One alarm stops both adoptions of an etcd, and only the other one's prefix is opened.
func TestAlarmStaysForOtherAdoptionOfSource(t *testing.T) {
	inWorld(t, 1, []Spec{layouts[0][0], {Name: "b", Prefix: "/other/", As: "/green/"}}, func(w *world) {
		src := w.sources["a"]
		w.sources["b"] = src
		w.create()
		w.follow(Following)
		time.Sleep(keepHistory)
		w.killCut(src)
		delete(w.dst.closed, gate.ClosedSetting+"b")
		w.wantError(w.cut(unlimited, stopSource), "may be in use")
		ctx, cancel := context.WithTimeout(w.t.Context(), time.Minute)
		defer cancel()
		w.wantError(w.adopter(unlimited).Follow(ctx, "a"), "may be in use")
		a, said := w.adopter(unlimited), ""
		a.Notice = func(text string) { said += text }
		if w.must(a.Abort(ctx, "a")); !strings.Contains(said, "may be in use") || !strings.Contains(said, "once no client of b uses the source") {
			w.failf("the abort says %q", said)
		}
		if !src.stopped() {
			w.failf("both sides accept writes")
		}
	})
}

// Each adoption has its own source. The cut is refused for the second, and so must not reopen the first.
func TestRefusedCutReopensNoSource(t *testing.T) {
	inWorld(t, 1, layouts[2], func(w *world) {
		w.create()
		w.follow(Following)
		time.Sleep(keepHistory)
		w.killCut(w.sources["b"])
		delete(w.dst.closed, gate.ClosedSetting+"b")
		w.wantError(w.cut(unlimited, stopSource), "may be in use")
		if !w.sources["a"].stopped() || !w.sources["b"].stopped() {
			w.failf("a refused cut has reopened a source")
		}
	})
}

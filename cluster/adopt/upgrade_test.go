package adopt

import (
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
)

// rewriteAsRelease8 drops the fields of the record that 0.8.0 does not know.
func (w *world) rewriteAsRelease8() {
	rec := w.record("a")
	rec.InOrder, rec.Hidden, rec.Unexplained = false, false, ""
	w.dst.put(RecordPrefix+"a", string(encode(rec)), 0)
}

func isFollowing(r Record) bool { return r.Phase == Following }

// losePut restores the source to before a put that the copy has, and leaves no history that shows it.
func (w *world) losePut(src *fake, key string) {
	restore := src.backup()
	src.put(key, "lost", 0)
	w.follow(Following)
	w.manual = true
	restore()
	src.revision += 1000
	compactAll(src)
}

func TestStopOutlastsRelease8(t *testing.T) {
	following(t, func(w *world, src *fake) {
		w.losePut(src, "/r/zz")
		w.wantError(w.followUntil(isFollowing), "--accept-deletions")
		w.rewriteAsRelease8()
		w.compacts = true // which sets AcceptDeletions
		w.wantError(w.followUntil(isFollowing), errDiverged.Error())
	})
}

func TestReorderingChecksSource(t *testing.T) {
	for key, want := range map[string]string{"/r/zz": "lacks 1 key", "/r/old": "differs from the source"} {
		following(t, func(w *world, src *fake) {
			src.put("/r/old", "", 0)
			w.losePut(src, key)
			w.rewriteAsRelease8()
			copied := contents(w.dst, &w.specs[0], "/blue/", 0)
			w.must(w.adopter(unlimited).Recopy(t.Context(), "a"))
			w.wantError(w.followUntil(isFollowing), want)
			if rec := w.record("a"); rec.Partial() || !slices.Equal(copied, contents(w.dst, &w.specs[0], "/blue/", 0)) {
				w.failf("the copy has changed")
			}
		})
	}
}

// The source is idle, so only the record can tell that the copy is torn.
func TestInterruptedReordering(t *testing.T) {
	for _, sourceLost := range []bool{false, true} {
		for _, requests := range []int{0, 2, 5} {
			following(t, func(w *world, src *fake) {
				w.manual = true
				kv := w.dst.at(0, []byte("/blue/"), []byte("/blue0"))[0]
				if !sourceLost { // a forced cut would keep this order
					w.dst.remove(string(kv.Key))
					w.dst.put(string(kv.Key), string(kv.Value), kv.Lease)
				}
				w.rewriteAsRelease8()
				w.must(w.adopter(unlimited).Recopy(t.Context(), "a"))
				w.killAfter(writesSeries, requests)
				w.wantError(w.followUntil(isFollowing), errKilled.Error())
				if rec := w.record("a"); !rec.Partial() {
					w.failf("the copy counts as whole")
				}
				how := stopSource
				if src.down = sourceLost; sourceLost {
					how = CutOptions{Force: true}
				}
				w.must(w.cut(unlimited, how))
				w.checkCut()
			})
		}
	}
}

func TestSettingThatRelease8LeftIsRemoved(t *testing.T) {
	for name, command := range map[string]func(w *world) error{
		"start": func(w *world) error { return w.followUntil(isFollowing) },
		"abort": func(w *world) error { return w.adopter(unlimited).Abort(w.t.Context(), "a") },
		"forced cut": func(w *world) error {
			w.sources["a"].down = true
			return w.cut(unlimited, CutOptions{Force: true})
		},
	} {
		following(t, func(w *world, _ *fake) {
			w.dst.partial[gate.PartialSetting+"a"] = true
			w.must(command(w))
			if w.dst.partial[gate.PartialSetting+"a"] {
				w.failf("%s leaves the setting", name)
			}
		})
	}
}

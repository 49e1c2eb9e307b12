package adopt

import (
	"context"
	"testing"
)

// reuseName aborts the adoption, and starts another one with its name.
func (w *world) reuseName() {
	w.must(w.adopter(unlimited).Abort(w.t.Context(), "a"))
	w.create()
	w.follow(Following)
}

func TestConfirmationDoesNotApplyToSuccessor(t *testing.T) {
	for name, command := range map[string]func(*Adopter, context.Context, string) error{
		"abort": (*Adopter).Abort, "forget": (*Adopter).Forget, "recopy": (*Adopter).Recopy,
		"cut": func(a *Adopter, ctx context.Context, name string) error {
			_, err := a.Cut(ctx, []string{name}, stopSource)
			return err
		},
	} {
		following(t, func(w *world, _ *fake) {
			a := w.adopter(unlimited)
			_, err := a.Get(w.t.Context(), "a") // for the preview
			w.must(err)
			w.reuseName()
			before := w.dst.revision
			w.wantError(command(a, w.t.Context(), "a"), "after this command began")
			if w.dst.revision != before {
				w.failf("%s has changed the successor", name)
			}
		})
	}
}

// The destination ignores fencing tokens, so only the adopter keeps the prefix closed.
func TestStalledAdopterLeavesSuccessorAlone(t *testing.T) {
	inWorld(t, 1, layouts[0], func(w *world) {
		w.dst.tokens = nil
		w.create()
		w.interrupt(changesPrefix, w.reuseName)
		w.wantError(w.adopter(10_000).Follow(w.t.Context(), "a"), "was aborted")
		w.must(w.cut(unlimited, stopSource))
		w.checkCut()
	})
}

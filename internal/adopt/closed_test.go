package adopt

import (
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// reopenByStalledAbort stalls an abort before it reopens the prefix. Meanwhile, a second abort finishes, and a new adoption
// takes the name. It returns a function that waits for the new adopter, which is still running when its prefix opens.
func (w *world) reopenByStalledAbort() (wait func() error) {
	w.manual = true
	reopens := func(req any) bool {
		setting, ok := req.(*pontoonpb.SettingRecord)
		return ok && len(setting.Value) == 0
	}
	w.interrupt(reopens, func() {
		w.must(w.adopter(unlimited).Abort(w.t.Context(), "a"))
		w.create()
		w.follow(Following)
		wait = w.background()
	})
	w.wantError(w.adopter(unlimited).Abort(w.t.Context(), "a"), "has taken over")
	return wait
}

func TestAdopterKeepsWritesToReopenedPrefix(t *testing.T) {
	for name, change := range map[string]func(src *fake){
		"the source writes the same key": func(src *fake) { src.put("/r/new", "source", 0) },
		// The client's key then looks like one that the source has deleted.
		"the source's history has a gap": func(src *fake) { src.revision += replayMax; compactAll(src) },
	} {
		following(t, func(w *world, src *fake) {
			wait := w.reopenByStalledAbort()
			w.locked(func() {
				w.dst.put("/blue/new", "client", 0)
				change(src)
			})
			time.Sleep(time.Second)
			err := wait()
			if kv := w.dst.live["/blue/new"]; string(kv.GetValue()) != "client" {
				w.failf("%s: the client's key is now %v", name, kv)
			}
			w.wantError(err, "may be in use")
		})
	}
}

package rangegroup

import (
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Circuit breakers probe a range with a Forget for no attempt. It must wait for uncommitted entries, but not for locks.
func TestProbeWaitsOnlyForCommits(t *testing.T) {
	w := newStepWorld(t)
	lock := w.start(3, prepareOf(1, 1, true, "a"))
	w.ranges[0].leader().process()
	probe := w.start(3, &pontoonpb.ForgetRequest{Anchor: ids.UserKey([]byte("a"))})
	for range 3 {
		w.ranges[0].leader().process()
	}
	if probe.answers > 0 {
		t.Error("a range that commits nothing has responded to the probe")
	}
	w.later(100 * time.Millisecond)
	w.answered(lock)
	w.answered(probe)
}

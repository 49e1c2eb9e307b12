package rangegroup

import (
	"errors"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

// A Prepare that names an older generation gets the current descriptor, even if its keys have not moved.
func TestPrepareCorrectsDescriptor(t *testing.T) {
	w := newStepWorld(t)
	r := w.ranges[0].leader()
	var got error
	r.acceptWrite(r.propose(prepareOf(1, 1, true, "a"), r.desc.Generation-1, func(_ proto.Message, err error) { got = err }))
	w.pump()
	if wrong, ok := errors.AsType[*ids.WrongRangeError](got); !ok || len(wrong.Descriptors) == 0 {
		t.Errorf("error %v, want one with the descriptor", got)
	}
}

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

package rangegroup

import (
	"errors"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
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

// Circuit breakers probe a range with an empty span at its start. No lock may delay that.
func TestEmptySpanWaitsForNoLock(t *testing.T) {
	w := newStepWorld(t)
	start := w.ranges[0].leader().desc.Span.Start
	lock := prepareOf(1, 1, true, "a")
	lock.Locks = append(lock.Locks, &pontoonpb.TxnLock{Span: wire.SpanToProto(ids.Span{Start: start, End: ids.Next(start)}), Exclusive: true})
	w.answered(w.begins(3, lock))
	w.answered(w.begins(3, &pontoonpb.LeaseKeysRequest{Span: wire.SpanToProto(ids.Span{Start: start, End: start})}))
}

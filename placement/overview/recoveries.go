package overview

import (
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// EventRecovery is the kind of the events of pontoon range recover.
const EventRecovery = "recovery"

// RecoveriesSetting has these events, in the format of EventsSetting. The node that coordinates a recovery writes
// it. The placement leader cannot infer a recovery, because the recovery may be what creates that leader.
const RecoveriesSetting = "events/recoveries"

// allEvents returns the placement leader's events, and the recoveries that have not expired by the newest of them.
func (s *State) allEvents() []*pontoonpb.Event {
	var newest int64
	if n := len(s.Events); n > 0 {
		newest = s.Events[n-1].TimeUnixMs // not the greatest time, which may be from a clock that was ahead
	}
	expired := func(e *pontoonpb.Event) bool {
		return time.UnixMilli(newest).Sub(time.UnixMilli(e.TimeUnixMs)) > eventsFor
	}
	return slices.Concat(slices.DeleteFunc(Events(s.Settings[RecoveriesSetting]), expired), s.Events)
}

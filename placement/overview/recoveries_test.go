package overview

import (
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestRecoveriesAmongEvents: recoveries are sorted in by their own times, and expire like other events.
func TestRecoveriesAmongEvents(t *testing.T) {
	start := time.Unix(1e9, 0)
	at := func(d time.Duration, text string) *pontoonpb.Event {
		return &pontoonpb.Event{TimeUnixMs: start.Add(d).UnixMilli(), Text: text}
	}
	s := parseState(t, "n1")
	s.Events = []*pontoonpb.Event{at(time.Hour, "before"), at(eventsFor+time.Minute, "after")}
	s.Settings[RecoveriesSetting] = AddEvents(nil, []*pontoonpb.Event{at(0, "expired"), at(2*time.Hour, "recovery")}, start)
	var got []string
	for _, e := range Make(s, nil).Events {
		got = append(got, e.Text)
	}
	if want := []string{"after", "recovery", "before"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

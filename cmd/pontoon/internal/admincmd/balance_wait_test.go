package admincmd

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestRestWait has one response per second, and a timeout of six seconds. The wait must end with the last response.
func TestRestWait(t *testing.T) {
	const rest = " at-rest at-rest at-rest at-rest"
	for states, want := range map[string]string{
		rest:                            "done",
		"at-rest at-rest active" + rest: "done",
		"at-rest at-rest error" + rest:  "done",
		"unknown waiting active active active" + rest: "done",
		"active paused":                        "3: paused",
		strings.Repeat("waiting ", 7):          "3: timed out after 6s: waiting",
		strings.Repeat("active ", 6) + "error": "3: timed out after 6s: no leader",
	} {
		w := restWait{began: time.Now(), timeout: 6 * time.Second}
		got := ""
		for i, state := range strings.Fields(states) {
			if got != "" {
				t.Errorf("%s: ended before response %d: %s", states, i, got)
			}
			history, failure := &pontoonpb.BalanceHistory{State: state, Text: state}, error(nil)
			if state == "error" {
				history, failure = nil, errors.New("no leader")
			}
			stage, err := w.observe(w.began.Add(time.Duration(i)*time.Second), history, failure)
			if exit, ok := errors.AsType[*cli.ExitError](err); ok {
				got = fmt.Sprintf("%d: %v", exit.Code, exit.Err)
			} else if stage.Done {
				got = "done"
			}
		}
		if got != want {
			t.Errorf("%s: got %q, want %q", states, got, want)
		}
	}
}

func TestBalanceWaitTimesOut(t *testing.T) {
	got := runLine(t, "balance wait --timeout 1ms", newFakeCluster().serve(t))
	if !strings.Contains(got, "not at rest: steps are in progress") || !strings.HasSuffix(got, "exit code 3\n") {
		t.Error(got)
	}
}

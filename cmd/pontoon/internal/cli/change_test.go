package cli

import (
	"strings"
	"testing"
)

func TestProgressWithoutTotal(t *testing.T) {
	for _, redraws := range []bool{false, true} {
		for _, open := range []bool{false, true} {
			var out strings.Builder
			(&Progress{Out: &out, Redraws: redraws}).Tell(Stage{Text: "reading", Open: open})
			if got := out.String(); strings.Contains(got, "0%") == open || !strings.Contains(got, "reading") {
				t.Errorf("terminal %v, total unknown %v: %q", redraws, open, got)
			}
		}
	}
}

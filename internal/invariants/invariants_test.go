package invariants

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

func TestMust(t *testing.T) {
	Must(nil)
	cause := errors.New("cause")
	defer func() {
		if err, _ := recover().(error); !errors.Is(err, cause) {
			t.Errorf("panic %v, want the cause", err)
		}
	}()
	Must(cause)
}

func TestSampleBoundsCost(t *testing.T) {
	const calls = 100_000
	for _, n := range []int{0, 1, budget, 10 * budget, 100 * budget} {
		runs := 0
		for range calls {
			if Sample(n) {
				runs++
			}
		}
		want := calls * budget / max(n, budget)
		if runs < want/2 || runs > 2*want || n <= budget && runs != calls {
			t.Errorf("%d elements: %d of %d calls check, want about %d", n, runs, calls, want)
		}
	}
}

func TestSpans(t *testing.T) {
	span := func(s string) ids.Span { return ids.UserSpan([]byte(s[:1]), []byte(s[1:])) }
	for _, c := range []struct{ whole, parts, disjoint, tiled string }{
		{"bf", "bf", "<nil>", "<nil>"},
		{"bf", "bc ce ef", "<nil>", "<nil>"},
		{"fb", "", "<nil>", "<nil>"},
		{"bf", "", "<nil>", "gap"},
		{"bf", "cf", "<nil>", "gap"},
		{"bf", "bc df", "<nil>", "gap"},
		{"bf", "bc ce", "<nil>", "gap"},
		{"bf", "af", "<nil>", "exceeds"},
		{"bf", "bc cg", "<nil>", "exceeds"},
		{"bf", "bd cf", "overlaps", "overlaps"},
		{"bf", "df bd", "precedes", "precedes"},
		{"bf", "bd dd df", "empty", "empty"},
	} {
		parts := strings.Fields(c.parts)
		if got := fmt.Sprint(Disjoint(parts, span)); !strings.Contains(got, c.disjoint) {
			t.Errorf("Disjoint(%s) = %s, want %s", c.parts, got, c.disjoint)
		}
		if got := fmt.Sprint(Tiled(span(c.whole), parts, span)); !strings.Contains(got, c.tiled) {
			t.Errorf("Tiled(%s, %s) = %s, want %s", c.whole, c.parts, got, c.tiled)
		}
	}
}

package rangegroup

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// checkCuts fails unless the cuts are few, in order, and include the middle.
func checkCuts(t *testing.T, s *splitKeyFinder) {
	t.Helper()
	cuts := s.cuts()
	hasMiddle := s.middle() == nil
	for i, cut := range cuts {
		hasMiddle = hasMiddle || string(cut.Key) == string(s.middle())
		if i > 0 && (string(cut.Key) <= string(cuts[i-1].Key) || cut.Below <= cuts[i-1].Below) {
			t.Errorf("the cut %+v follows %+v", cut, cuts[i-1])
		}
	}
	if !hasMiddle || len(cuts) > cutParts || s.keys >= 1000 && len(cuts) < cutParts-1 {
		t.Errorf("the middle is %q, and the cuts are %+v", s.middle(), cuts)
	}
}

// TestMiddle: a range is split between directories near the middle, or else in the middle.
func TestMiddle(t *testing.T) {
	paths := func(dirs ...any) (keys []string) {
		for i := 0; i < len(dirs); i += 2 {
			for k := range dirs[i+1].(int) {
				keys = append(keys, fmt.Sprintf("%s%06d", dirs[i], k))
			}
		}
		return keys
	}
	long := strings.Repeat("x", 1000)
	for name, c := range map[string]struct {
		keys []string
		want string
	}{
		"none":             {nil, ""},
		"one":              {[]string{"a"}, ""},
		"two":              {[]string{"a", "b"}, "b"},
		"long keys":        {[]string{"ka" + long, "kb" + long}, "kb"},
		"a long name":      {[]string{"ka" + long + "/x", "kb" + long + "/x"}, "kb"},
		"a prefix":         {[]string{"k", "k" + long}, "kx"},
		"flat":             {paths("k", 1000), "k000500"},
		"two directories":  {paths("/r/pods/", 600, "/r/secrets/", 400), "/r/secrets/"},
		"the higher one":   {paths("/r/pods/a/", 300, "/r/pods/b/", 190, "/r/pods/c/", 110, "/r/secrets/a/", 400), "/r/secrets/"},
		"too far off":      {paths("/r/pods/", 900, "/r/secrets/", 100), "/r/pods/000500"},
		"the nearer one":   {paths("/a/", 320, "/b/", 200, "/c/", 480), "/c/"},
		"many stretches":   {paths("/a/", 60000, "/b/", 50000), "/b/"},
		"a long directory": {paths("/a/", 10, "/b/", 10000, "/c/", 10), "/b/005000"},
	} {
		t.Run(name, func(t *testing.T) {
			var s splitKeyFinder
			for _, k := range c.keys {
				s.add([]byte(k), 1000)
			}
			checkCuts(t, &s)
			got := string(s.middle())
			if got == c.want {
				return
			}
			// Without a boundary, the result is as exact as the stretches are long.
			var a, b int
			if n, _ := fmt.Sscanf(got, c.want[:max(0, len(c.want)-6)]+"%06d", &a); n != 1 || len(c.want) < 6 {
				t.Fatalf("cut at %q, want %q", got, c.want)
			}
			_, _ = fmt.Sscanf(c.want[len(c.want)-6:], "%06d", &b)
			if d := a - b; d < -40 || d > 40 {
				t.Errorf("cut at %q, want about %q", got, c.want)
			}
		})
	}
}

func TestLoadSplitKeyIsShort(t *testing.T) {
	w := newFeedWorld(t, 1)
	for i := range samplesUsual {
		w.r.samples.add(ids.Span{Start: ids.UserKey(fmt.Appendf(nil, "k%02d%s", i, strings.Repeat("x", 1000)))}, 1)
	}
	if key, _ := w.h.LoadSplitKey(3); string(key) != string(ids.UserKey([]byte("k32"))) {
		t.Errorf("got %q, want k32", key)
	}
}

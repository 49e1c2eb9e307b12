package cli

import (
	"runtime/debug"
	"testing"
)

func TestRevision(t *testing.T) {
	for want, info := range map[string]debug.BuildInfo{
		"abc-dirty":    {Settings: []debug.BuildSetting{{Key: "vcs.revision", Value: "abc"}, {Key: "vcs.modified", Value: "true"}}},
		"0123456789ab": {Main: debug.Module{Version: "v0.0.0-20260102030405-0123456789ab"}},
		"":             {Main: debug.Module{Version: "(devel)"}},
	} {
		if got := revisionOf(&info); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}

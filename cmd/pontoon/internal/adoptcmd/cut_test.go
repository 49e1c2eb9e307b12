package adoptcmd

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/cluster/adopt"
)

func TestPreviewOfForcedCut(t *testing.T) {
	for want, c := range map[string]struct {
		rec          adopt.Record
		allowPartial bool
	}{
		"error: the adoption a is preparing": {adopt.Record{Phase: adopt.Preparing}, true},
		"error: the copy of a is incomplete": {adopt.Record{Phase: adopt.Copying}, false},
		"lacks keys or mixes revisions":      {adopt.Record{Phase: adopt.Copying}, true},
		"after revision 7":                   {adopt.Record{Phase: adopt.Following, Whole: adopt.Point{Source: 7}}, false},
	} {
		var out strings.Builder
		c.rec.Name = "a"
		if err := previewCut(&out, &c.rec, adopt.CutOptions{Force: true, AllowPartial: c.allowPartial}); err != nil {
			fmt.Fprint(&out, "error: ", err)
		}
		if !strings.Contains(out.String(), want) {
			t.Errorf("got %q, expected %q", out.String(), want)
		}
	}
}

func TestFlagsOverrideStoredSource(t *testing.T) {
	s := sources{flags: adopt.Source{Endpoints: []string{"new:2379"}}}
	if got := s.effective(adopt.Source{Endpoints: []string{"old:2379"}, User: "u"}); got.String() != "new:2379" || got.User != "u" {
		t.Errorf("the source is %#v", got)
	}
}

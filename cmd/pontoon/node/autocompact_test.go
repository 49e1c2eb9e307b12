package node

import (
	"testing"
	"time"
)

func TestParseAutoCompaction(t *testing.T) {
	for _, c := range []struct {
		mode, retention string
		want            AutoCompaction
		bad             bool
	}{
		{mode: "periodic", retention: "0", want: AutoCompaction{Mode: "periodic"}},
		{mode: "periodic", retention: "8", want: AutoCompaction{Mode: "periodic", Period: 8 * time.Hour}},
		{mode: "periodic", retention: "9m", want: AutoCompaction{Mode: "periodic", Period: 9 * time.Minute}},
		{mode: "revision", retention: "1000", want: AutoCompaction{Mode: "revision", Revisions: 1000}},
		{mode: "revision", retention: "8h", bad: true},
		{mode: "periodic", retention: "-1", bad: true},
		{mode: "periodic", retention: "soon", bad: true},
		{mode: "sometimes", retention: "1", bad: true},
	} {
		got, err := ParseAutoCompaction(c.mode, c.retention)
		if err != nil != c.bad || err == nil && got != c.want {
			t.Errorf("%s %s: %+v, %v", c.mode, c.retention, got, err)
		}
	}
}

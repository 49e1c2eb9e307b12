package cpu

import (
	"testing"
	"testing/fstest"
)

func TestMachineBusy(t *testing.T) {
	files := fstest.MapFS{}
	m := &Machine{files: files}
	for _, step := range []struct {
		stat string
		want float64
	}{
		{"", 0},
		{"cpu  100 0 100 700 100 0 0 0 0 0\ncpu0 1 1 1 1 1 1 1 1 0 0\n", 0},
		{"cpu  150 0 110 720 105 0 5 10 50 0\n", 0.75},
		{"cpu  150 0 110 720 105 0 5 10 50 0\n", 0},
	} {
		files["proc/stat"] = &fstest.MapFile{Data: []byte(step.stat)}
		if got := m.Busy(); got != step.want {
			t.Errorf("%q: got %v, want %v", step.stat, got, step.want)
		}
	}
}

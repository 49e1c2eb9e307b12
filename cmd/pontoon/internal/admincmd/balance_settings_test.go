package admincmd

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Scripts save the output of balance settings, and pass the values back later.
func TestPrintedSettingsAreAccepted(t *testing.T) {
	for _, s := range (replication{}).table().Settings {
		f, r := setting.Named(s.Name), replication{set: settingsOfBalance{s.Name: []byte("1")}}
		if err := r.change(f, s.Value); err != nil || f.DefaultText != "" && r.text(f) != s.Value {
			t.Errorf("%s=%s: stored %s, error %v", s.Name, s.Value, r.set[s.Name], err)
		}
	}
	if err := (settingsOfBalance{}).change(setting.MergeBytes, "splitBytes / 4"); err != nil {
		t.Errorf("the default as 0.6.0 prints it: %v", err)
	}
}

func TestPrintedSizesAreExact(t *testing.T) {
	for _, stored := range []string{"1", "1000", "1572864", "100000000", "134217728", "134217729"} {
		set := settingsOfBalance{setting.MergeBytes.Name: []byte(stored)}
		printed := set.text(setting.MergeBytes)
		if err := set.change(setting.MergeBytes, printed); err != nil || string(set[setting.MergeBytes.Name]) != stored {
			t.Errorf("%s is printed as %s, which sets %s: %v", stored, printed, set[setting.MergeBytes.Name], err)
		}
	}
}

func TestSettingsShowRangeLimit(t *testing.T) {
	automatic := &pontoonpb.RangeLimit{Bytes: 4 << 30, MergeBytes: 3 << 30, Automatic: true, Why: "automatic"}
	for _, test := range []struct {
		set   settingsOfBalance
		limit *pontoonpb.RangeLimit
		want  string
	}{
		{nil, automatic, "automatic (4 GiB) true, automatic (3 GiB) true"},
		{settingsOfBalance{"splitBytes": []byte("1048576")}, &pontoonpb.RangeLimit{Bytes: 1 << 20}, "1.0 MiB () false, automatic () false"},
	} {
		table := replication{set: test.set}.table()
		table.setRangeLimit(test.limit)
		var got []string
		for _, s := range table.Settings {
			if strings.HasSuffix(s.Name, "Bytes") {
				got = append(got, fmt.Sprintf("%s (%s) %v", s.Value, s.Effective, s.Automatic))
			}
		}
		if strings.Join(got, ", ") != test.want {
			t.Errorf("got %q, want %s", got, test.want)
		}
	}
}

package setting

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
)

// Scripts save the output of balance settings, and pass the values back later.
func TestPrintedSettingsAreAccepted(t *testing.T) {
	for _, f := range Fields {
		printed := ReadRebalancing(nil).Text(f)
		r := Rebalancing{Values: map[string]json.RawMessage{f.Name: []byte("1")}}
		if err := r.Change(f, printed); err != nil || f.DefaultText != "" && r.Text(f) != printed {
			t.Errorf("%s=%s: stored %s, error %v", f.Name, printed, r.Values[f.Name], err)
		}
	}
	if err := ReadRebalancing(nil).Change(MergeBytes, "splitBytes / 4"); err != nil {
		t.Errorf("the default as 0.6.0 prints it: %v", err)
	}
}

func TestPrintedSizesAreExact(t *testing.T) {
	for _, stored := range []string{"1", "1000", "1572864", "100000000", "134217728", "134217729"} {
		from := Rebalancing{Values: map[string]json.RawMessage{MergeBytes.Name: []byte(stored)}}
		printed, to := from.Text(MergeBytes), ReadRebalancing(nil)
		if err := to.Change(MergeBytes, printed); err != nil || string(to.Values[MergeBytes.Name]) != stored {
			t.Errorf("%s is printed as %s, which sets %s: %v", stored, printed, to.Values[MergeBytes.Name], err)
		}
	}
}

func TestIgnoredValues(t *testing.T) {
	got := Ignored(map[string][]byte{
		"balance":            []byte(`{"replicas":-1,"stepsMax":7}`),
		"quota/user/u":       []byte(`{"writes":-1}`),
		"rule/a":             []byte(`{"prefix":"b"}`),
		"backup/schedule//a": []byte(`{"every":0}`),
		"backup/schedule//b": []byte(`{"every":1000000000}`),
		"backup/schedule//c": nil,
	})
	want := []string{"backup/schedule//a", "replicas=-1", "quota/user/u", "rule/a"}
	if !slices.EqualFunc(got, want, func(err error, text string) bool { return strings.Contains(err.Error(), text) }) {
		t.Errorf("got %v, want problems with %v", got, want)
	}
}

package settingcheck

import (
	"strings"
	"testing"
)

func TestProblems(t *testing.T) {
	got := Problems(map[string][]byte{
		"balance":            []byte(`{"replicas":-1,"stepsMax":7}`),
		"quota/user/u":       []byte(`{"writes":-1}`),
		"rule/a":             []byte(`{"prefix":"b"}`),
		"backup/schedule//a": []byte(`{"every":0}`),
		"backup/schedule//b": []byte(`{"every":1000000000}`),
		"backup/schedule//c": nil,
	})
	want := []string{"replicas=-1", "quota/user/u", "rule/a", "backup/schedule//a"}
	if len(got) != len(want) {
		t.Fatalf("got %v, want problems with %v", got, want)
	}
	for i, p := range got {
		if !strings.Contains(p.Text, want[i]) {
			t.Errorf("got %q, want %s", p.Text, want[i])
		}
	}
}

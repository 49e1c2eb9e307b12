package servercmd

import (
	"fmt"
	"strings"
	"testing"
)

func TestInvalidSettingsAreNotRestored(t *testing.T) {
	var s pastSource
	got := s.balanceOf("balance", []byte(`{"replicas":-1,"stepsMax":7}`), 0)
	if string(got) != `{"stepsMax":7}` || !strings.Contains(fmt.Sprint(s.omitted), "replicas=-1") {
		t.Errorf("restored %s, omitted %v", got, s.omitted)
	}
}

func TestRestoredRangeSizeWarns(t *testing.T) {
	for balance, warns := range map[string]bool{
		``:                         false,
		`{"replicas":3}`:           false,
		`{"splitBytes":0}`:         false,
		`{"splitBytes":134217728}`: true,
		`{"MergeBytes":1048576}`:   true,
	} {
		if got := sizeWarning(map[string][]byte{"balance": []byte(balance)}); (len(got) > 0) != warns {
			t.Errorf("%s: got %q", balance, got)
		}
	}
}

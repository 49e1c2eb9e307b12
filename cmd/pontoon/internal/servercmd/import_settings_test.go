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

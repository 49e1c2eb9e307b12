package main

import (
	"strings"
	"testing"
	"time"
)

func noError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// optionsOf parses a command line.
func optionsOf(t *testing.T, line string) *options {
	t.Helper()
	args := strings.Fields(line)
	m, err := findMode(args)
	noError(t, err)
	o, err := parseFlags(m, args[1:])
	noError(t, err)
	return o
}

func TestModeDefaultsAreValid(t *testing.T) {
	for name := range modeDefaults {
		optionsOf(t, name)
	}
}

func TestFlagsOverrideQuickScale(t *testing.T) {
	o := optionsOf(t, "scale -time 2s -quick")
	if o.time != 2*time.Second || o.quota != 0 {
		t.Errorf("got -time %v and -quota %v, want 2s and 0", o.time, o.quota)
	}
}

func TestInvalidScaleFlags(t *testing.T) {
	for _, line := range []string{"-layout tenants", "-layout spread,spread", "-nodes 2,9", "-value 9000", "-keys 10", "-windows 0"} {
		args := strings.Fields(line)
		_, err := parseFlags(mode{name: "scale", rounds: 1}, args)
		if err == nil {
			t.Errorf("%s is accepted", line)
		}
	}
}

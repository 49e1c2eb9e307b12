package servercmd

import (
	"strings"
	"testing"
)

func TestLeaseCheckpointGates(t *testing.T) {
	const old = "--experimental-enable-lease-checkpoint"
	for _, c := range []struct {
		args, warning string
		on            bool
	}{
		{args: "--name=n"},
		{args: old, on: true},
		{args: old + " " + old + "-persist", on: true},
		{args: "--feature-gates=LeaseCheckpointPersist=true,LeaseCheckpoint=true,", on: true},
		{args: old + " --feature-gates=LeaseCheckpoint=false"},
		{args: old + "-persist", warning: "add --feature-gates=LeaseCheckpoint=true"},
		{args: "--feature-gates=LeaseCheckpoint", warning: "expected Name=true"},
		{args: "--feature-gates=InitialCorruptCheck=true,LeaseCheckpoint=true", warning: "InitialCorruptCheck has no effect", on: true},
	} {
		o, warnings := mustParse(t, strings.Fields(c.args))
		said := strings.Join(warnings, "\n")
		if on := o.cfg.LeaseCheckpointInterval > 0; on != c.on || (said == "") != (c.warning == "") || !strings.Contains(said, c.warning) {
			t.Errorf("%s: checkpoints: %v, warnings: %q", c.args, on, said)
		}
	}
}

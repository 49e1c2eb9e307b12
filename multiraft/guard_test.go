package multiraft

import (
	"testing"
)

func TestPanicGuardBlames(t *testing.T) {
	var p panicGuard
	panics := func() error { panic("test") }
	for name, c := range map[string]struct {
		fn           func() error
		stateMachine bool
	}{
		"its own panic":      {panics, true},
		"its error":          {func() error { return errStopped }, false},
		"a panic of Raft":    {func() error { return p.raft(panics) }, false},
		"a panic after Raft": {func() error { _ = p.raft(func() error { return nil }); return panics() }, true},
	} {
		t.Run(name, func(t *testing.T) {
			defer func() {
				if r := recover(); r == nil || p.inStateMachine != c.stateMachine {
					t.Errorf("recovered %v, in the state machine: %v", r, p.inStateMachine)
				}
			}()
			p.stateMachine(c.fn)
		})
	}
}

package tasks

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

func TestSuperviseRestartsAfterPanic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		core, logs := observer.New(zap.ErrorLevel)
		runs := 0
		Supervise(t.Context(), zap.New(core), "test", func(context.Context) {
			if runs++; runs < 3 {
				panic("boom")
			}
		})
		if runs != 3 || logs.Len() != 2 {
			t.Fatalf("%d runs and %d log lines, want 3 and 2", runs, logs.Len())
		}
		if stack, _ := logs.All()[0].ContextMap()["stack"].(string); !strings.Contains(stack, "protect_test.go") {
			t.Errorf("the log has no stack: %q", stack)
		}
	})
}

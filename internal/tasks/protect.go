package tasks

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"go.uber.org/zap"
)

// PanicError is a panic that Protect has recovered.
type PanicError struct {
	Value any
	Stack []byte
}

func (e *PanicError) Error() string {
	return fmt.Sprintf("internal error, please report it with the node's log: panic: %v", e.Value)
}

// Protect calls f, and returns a panic of f as a *PanicError. It is for work that a node can serve without,
// such as backups. Code that changes replicated state must crash instead.
func Protect(f func() error) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = &PanicError{Value: p, Stack: debug.Stack()}
		}
	}()
	return f()
}

// Stack returns a log field with the stack of a recovered panic. For other errors it logs nothing.
func Stack(err error) zap.Field {
	if p := (*PanicError)(nil); errors.As(err, &p) {
		return zap.ByteString("stack", p.Stack)
	}
	return zap.Skip()
}

// The pause before a restart doubles from the first value to the second.
const (
	restartFirst = time.Second
	restartMax   = 5 * time.Minute
)

// Supervise runs a background loop until it returns, and restarts it after each panic. See Protect for the
// loops that it is for.
func Supervise(ctx context.Context, log *zap.Logger, name string, loop func(context.Context)) {
	for pause := restartFirst; ; pause = min(2*pause, restartMax) {
		err := Protect(func() error { loop(ctx); return nil })
		if err == nil {
			return
		}
		log.Error("a background job panicked and will restart",
			zap.String("job", name), zap.Duration("in", pause), zap.Error(err), Stack(err))
		if !clock.Sleep(ctx, pause) {
			return
		}
	}
}

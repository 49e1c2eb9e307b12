package storage

import (
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"
	"go.uber.org/zap"
)

// fail makes the engine reject all further commits and views, freezes the directory (see disk), and calls
// OnFatal once. Corruption is recorded on the disk first, because the owner may exit at once.
func (e *Engine) fail(err error) {
	err = e.wrap(err)
	if c := new(CorruptError); errors.As(err, &c) {
		e.corruption.CompareAndSwap(nil, c)
		err = c // a damageError would invite a retry
	}
	first := e.failed.CompareAndSwap(nil, &err)
	e.markCorrupt()
	if !first {
		return
	}
	e.stopWork()
	e.log.Error("storage engine failed; the node must stop", zap.Error(err))
	if e.onFatal != nil {
		e.onFatal(err)
	}
}

// Err returns the reason why the engine failed, or nil while it works.
func (e *Engine) Err() error {
	if p := e.failed.Load(); p != nil {
		return *p
	}
	return nil
}

// guard runs a write of Pebble. Every write needs it, because Pebble reports success for writes that a
// frozen directory has dropped. A panic fails the engine.
func (e *Engine) guard(write func() error) (err error) {
	defer func() {
		if p := recover(); p != nil {
			cause := panicError(p)
			if errors.Is(cause, pebble.ErrClosed) {
				err = ErrClosed
				return
			}
			e.fail(cause)
			err = e.Err()
		}
	}()
	if err := write(); err != nil {
		return e.wrap(err)
	}
	return e.Err()
}

func panicError(p any) error {
	if err, ok := p.(error); ok {
		return err
	}
	return fmt.Errorf("%v", p)
}

// halt fails the engine and never returns. It is for the places where Pebble expects the process to exit.
// Unwinding is not an option: the goroutine may be Pebble's own, and its deferred calls may unlock mutexes
// that it does not hold. Pebble's locks may stay held, so other calls can block until the process exits.
func (e *Engine) halt(err error) {
	e.fail(err)
	e.halting.Do(func() { close(e.halted) })
	select {}
}

// unlessHalted runs a call that waits for Pebble's goroutines, and abandons it if one of them is halted.
func (e *Engine) unlessHalted(call func() error) (returned bool, err error) {
	select {
	case <-e.halted:
		return false, nil
	default:
	}
	done := make(chan error, 1)
	go func() { done <- call() }()
	select {
	case err := <-done:
		return true, err
	case <-e.halted:
		return false, nil
	}
}

//go:build !unix

package listener

import "errors"

// ReusePort fails: this system has no SO_REUSEPORT.
func ReusePort(uintptr) error { return errors.ErrUnsupported }

//go:build !unix

package listener

import "errors"

func fileLimit() uint64 { return connsMax }

// ReusePort fails: this system has no SO_REUSEPORT.
func ReusePort(uintptr) error { return errors.ErrUnsupported }

//go:build !linux || race

package rawio

import "net"

// Wrap returns conn. The race detector relies on the ordinary calls to see that a write precedes its read.
func Wrap(conn net.Conn) net.Conn { return conn }

//go:build !linux

package testport

import (
	"fmt"
	"net"
)

// Reserve returns a port on 127.0.0.1 that is free now. Only Linux lets a server bind a port that another
// socket holds, so elsewhere the reservation is best effort.
func Reserve() (port int, release func(), err error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return 0, nil, fmt.Errorf("failed to reserve a port: %w", err)
	}
	return l.Addr().(*net.TCPAddr).Port, func() {}, l.Close()
}

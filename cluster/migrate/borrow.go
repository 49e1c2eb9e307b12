package migrate

import (
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// Borrow returns a listener whose Close leaves l open for its next user. Connections that arrive in between wait
// in the backlog.
func Borrow(l net.Listener) (net.Listener, error) {
	d, ok := l.(deadliner)
	if !ok {
		return nil, fmt.Errorf("failed to share the peer listener: %T has no SetDeadline", l)
	}
	return &borrowed{deadliner: d}, nil
}

type deadliner interface {
	net.Listener
	SetDeadline(time.Time) error
}

var (
	_ deadliner = (*net.TCPListener)(nil)
	_ deadliner = (*net.UnixListener)(nil)
)

type borrowed struct {
	deadliner
	closed    atomic.Bool
	accepting sync.Mutex
}

func (b *borrowed) Accept() (net.Conn, error) {
	b.accepting.Lock()
	defer b.accepting.Unlock()
	if b.closed.Load() {
		return nil, net.ErrClosed
	}
	c, err := b.deadliner.Accept()
	if err != nil && b.closed.Load() {
		err = net.ErrClosed
	}
	return c, err
}

func (b *borrowed) Close() error {
	if b.closed.Swap(true) {
		return nil
	}
	if err := b.SetDeadline(time.Unix(1, 0)); err != nil {
		return err
	}
	b.accepting.Lock() // the deadline has interrupted Accept
	defer b.accepting.Unlock()
	return b.SetDeadline(time.Time{})
}

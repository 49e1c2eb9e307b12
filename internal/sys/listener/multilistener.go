package listener

import (
	"errors"
	"net"
	"sync"
)

// joined serves several listeners as one.
type joined struct {
	lns      []net.Listener
	accepted chan accepted
	done     chan struct{}
	start    sync.Once
	close1   sync.Once
	wg       sync.WaitGroup
}

type accepted struct {
	conn net.Conn
	err  error
}

// Join returns one listener that accepts the connections of all. Its Close closes them and waits.
func Join(lns []net.Listener) net.Listener {
	if len(lns) == 1 {
		return lns[0]
	}
	return &joined{lns: lns, accepted: make(chan accepted), done: make(chan struct{})}
}

func (j *joined) run(l net.Listener) {
	for {
		conn, err := l.Accept()
		select {
		case j.accepted <- accepted{conn, err}:
		case <-j.done:
			if err == nil {
				_ = conn.Close()
			}
			return
		}
		// A temporary error, such as too many open files, is left to the server, which waits and calls Accept
		// again.
		if errors.Is(err, net.ErrClosed) {
			return
		}
	}
}

func (j *joined) Accept() (net.Conn, error) {
	j.start.Do(func() {
		for _, l := range j.lns {
			j.wg.Go(func() { j.run(l) })
		}
	})
	select {
	case a := <-j.accepted:
		return a.conn, a.err
	case <-j.done:
		return nil, net.ErrClosed
	}
}

// Addr is the address of the first listener.
func (j *joined) Addr() net.Addr { return j.lns[0].Addr() }

func (j *joined) Close() error {
	var err error
	j.start.Do(func() {}) // no listener starts after this
	j.close1.Do(func() {
		close(j.done)
		for _, l := range j.lns {
			err = errors.Join(err, l.Close())
		}
		j.wg.Wait()
	})
	return err
}

package main

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/proc"
)

// delayPeers routes all peer traffic of a cluster that has not started through proxies that add a round trip.
// Clients connect directly. stop closes the proxies, and returns once the nodes have disconnected.
func delayPeers(c *proc.Cluster, rtt time.Duration) (stop func(), err error) {
	var (
		listeners []net.Listener
		initial   []string
		wg        sync.WaitGroup
	)
	stop = func() {
		for _, l := range listeners {
			_ = l.Close()
		}
		wg.Wait()
	}
	for _, n := range c.Nodes {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			stop()
			return nil, err
		}
		listeners, initial = append(listeners, l), append(initial, fmt.Sprintf("%s=http://%s", n.Name, l.Addr()))
		n.AddFlags("--initial-advertise-peer-urls", "http://"+l.Addr().String())
		wg.Go(func() { proxy(l, strings.TrimPrefix(n.Peer, "http://"), rtt/2) })
	}
	for _, n := range c.Nodes {
		n.AddFlags("--initial-cluster", strings.Join(initial, ","))
	}
	return stop, nil
}

// proxy forwards connections to target, with a delay in each direction, until the listener is closed.
func proxy(l net.Listener, target string, delay time.Duration) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for {
		in, err := l.Accept()
		if err != nil {
			return
		}
		out, err := net.Dial("tcp", target)
		if err != nil {
			_ = in.Close() // the node is not up yet, and its peer retries
			continue
		}
		wg.Go(func() { copyDelayed(out, in, delay) })
		wg.Go(func() { copyDelayed(in, out, delay) })
	}
}

// linkPackets limits the reads that are in flight in one direction. It is far above what flow control allows.
const linkPackets = 1 << 14

// copyDelayed writes everything that it reads after a delay, without limiting the bandwidth. Then it closes to.
func copyDelayed(to io.WriteCloser, from io.Reader, delay time.Duration) {
	type packet struct {
		due  time.Time
		data []byte
	}
	inFlight := make(chan packet, linkPackets)
	go func() { // ends with from, which the other direction closes
		defer close(inFlight)
		buf := make([]byte, 256<<10)
		for {
			n, err := from.Read(buf)
			if n > 0 {
				inFlight <- packet{time.Now().Add(delay), bytes.Clone(buf[:n])}
			}
			if err != nil {
				return
			}
		}
	}()
	for p := range inFlight {
		time.Sleep(time.Until(p.due))
		_, _ = to.Write(p.data) // a broken connection also fails the other direction's read
	}
	_ = to.Close()
}

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/proc"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// failover measures how long puts and linearizable gets pause when a node fails or stops. Pontoon's leader is the
// sequencer's node.
var failover = workload{run: func(b *bench) {
	stop := func(n *proc.Node) error { return n.Stop(time.Minute) }
	freeze := func(n *proc.Node) error { n.Pause(); return nil } // as in a power failure, no connection closes
	b.outage("leader killed", 0, (*proc.Node).Kill)
	b.outage("leader frozen", 0, freeze)
	b.outage("leader stopped", 0, stop)
	b.outage("follower killed", 1, (*proc.Node).Kill)
}}

// outage applies a fault to the node that is offset places after the leader, reports the pauses that a client of the
// next node sees, and restarts the node.
func (b *bench) outage(name string, offset int, fault func(*proc.Node) error) {
	at := (must(b.leader(b.ctx)) + offset) % len(b.Nodes)
	cl := b.dial(at + 1)
	defer func() { _ = cl.Close() }()
	puts, gets := b.startProber(cl, clientv3.OpPut(heldKey, loadValue)), b.startProber(cl, clientv3.OpGet(heldKey))
	check(fault(b.Nodes[at]))
	b.report(name+": pause of puts", "ms", puts.finish(), 0)
	b.report(name+": pause of gets", "ms", gets.finish(), 0)
	check(b.Nodes[at].Kill())
	check(b.Nodes[at].Start())
	check(b.Nodes[at].WaitReady(b.ctx))
	time.Sleep(3 * time.Second) // leaders move to their places
}

// prober sends a request every few milliseconds without waiting for the previous one, so the pauses between successes
// do not depend on a client's timeout.
type prober struct {
	stop func()

	mu                sync.Mutex
	lastSent, lastEnd time.Time     // guarded by mu: of the latest success
	longest           time.Duration // guarded by mu
}

// startProber returns once a request has succeeded.
func (b *bench) startProber(cl *clientv3.Client, op clientv3.Op) *prober {
	must(cl.Do(b.ctx, op))
	ctx, cancel := context.WithCancel(b.ctx)
	var wg sync.WaitGroup
	p := &prober{stop: func() { cancel(); wg.Wait() }, lastEnd: time.Now()}
	wg.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(5 * time.Millisecond) {
			wg.Go(func() {
				sent := time.Now()
				if _, err := cl.Do(ctx, op); err == nil {
					p.mu.Lock()
					defer p.mu.Unlock()
					p.lastSent, p.lastEnd, p.longest = sent, time.Now(), max(p.longest, time.Since(p.lastEnd))
				}
			})
		}
	})
	return p
}

// finish waits until a request sent a second from now succeeds, and returns the longest pause in milliseconds.
func (p *prober) finish() float64 {
	after := time.Now().Add(time.Second)
	recovered := await(time.Minute, func() bool {
		p.mu.Lock()
		defer p.mu.Unlock()
		return p.lastSent.After(after)
	})
	if p.stop(); !recovered {
		abort(errors.New("no request succeeded within a minute of the fault"))
	}
	return p.longest.Seconds() * 1000
}

// dormant measures a cluster with -ranges idle ranges: its CPU use, a restart, and the loss of the node with the most
// leaders. The limits are for 10,000 ranges on three nodes.
func dormant(o *options) ([]*figure, error) {
	ranges := o.rangeCounts[0]
	return workload{splits: strconv.Itoa(ranges), run: func(b *bench) {
		settle := 10*time.Second + time.Duration(ranges)*time.Millisecond
		time.Sleep(settle)
		b.limit("CPU of the busiest node", "% of a core", b.busiest(o.duration(20*time.Second)), 5)

		check(b.Nodes[1].Kill())
		b.limit("restart after kill -9", "ms", timed(func() {
			check(b.Nodes[1].Start())
			check(b.Nodes[1].WaitReady(b.ctx))
		}), 10_000)
		time.Sleep(settle / 2) // the restart woke ranges

		victim := slices.MaxFunc(b.Nodes, func(m, n *proc.Node) int { return leaders(m) - leaders(n) })
		check(victim.Kill())
		b.limit("new leaders after kill -9", "ms", b.until("every range has a leader", func() bool {
			led := 0
			for _, n := range b.Nodes {
				if n != victim {
					led += leaders(n)
				}
			}
			return led > ranges // one more has the lease records
		}), 2000)
	}}.alone(o)
}

// busiest waits for a while, and returns the highest CPU use of a node in percent of a core.
func (b *bench) busiest(span time.Duration) (percent float64) {
	var before []time.Duration
	for _, n := range b.Nodes {
		before = append(before, must(n.CPU()))
	}
	time.Sleep(span)
	for i, n := range b.Nodes {
		percent = max(percent, 100*(must(n.CPU())-before[i]).Seconds()/span.Seconds())
	}
	return percent
}

// leaders returns the number of ranges that a node leads. It reads a metric, because listing the ranges would delay
// their elections.
func leaders(n *proc.Node) int {
	return int(metric(n, `pontoon_raft_groups{group="data",role="leader"}`))
}

// metric returns the value of a node's series, or 0 if it has none.
func metric(n *proc.Node, series string) float64 { return metricIn(fetch(n, "/metrics"), series) }

func metricIn(scrape, series string) (v float64) {
	if _, rest, ok := strings.Cut(scrape, "\n"+series+" "); ok {
		must(fmt.Sscan(rest, &v))
	}
	return v
}

func fetch(n *proc.Node, path string) string {
	resp := must(http.Get(n.Client + path))
	defer func() { _ = resp.Body.Close() }()
	return string(must(io.ReadAll(resp.Body)))
}

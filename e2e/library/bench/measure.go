//go:build linux

package main

import (
	"context"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// A cluster is three nodes of one library. Nodes and groups count from 1.
type cluster interface {
	create(group uint64)
	leader(group uint64) (node uint64) // 0 if unknown
	propose(ctx context.Context, node, group uint64, command []byte) error
	asleepAfter() time.Duration
}

type client struct {
	cluster
	leaders []atomic.Uint64
	retries atomic.Int64
}

func (c *client) commit(group int) {
	for leader := &c.leaders[group-1]; ; leader.Store(c.leader(uint64(group))) {
		if node := leader.Load(); node != 0 {
			ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
			err := c.propose(ctx, node, uint64(group), make([]byte, 16))
			if cancel(); err == nil {
				return
			}
		}
		c.retries.Add(1)
		time.Sleep(20 * time.Millisecond)
	}
}

func measure(library string, groups int) {
	open := map[string]func() cluster{"fsm": openFSM, "dragonboat": openDragonboat}[library]
	if open == nil {
		log.Fatalf("invalid library %q: expected fsm or dragonboat", library)
	}
	start := time.Now()
	c := &client{cluster: open(), leaders: make([]atomic.Uint64, groups)}
	parallel(*clients, groups, func(i int) { c.create(uint64(i + 1)) })
	parallel(*clients, groups, func(i int) { c.commit(i + 1) })
	fmt.Printf(" %.1f s |", time.Since(start).Seconds())

	c.retries.Store(0)
	latencies, end := make([][]time.Duration, *clients), time.Now().Add(*duration)
	parallel(*clients, *clients, func(i int) {
		for sent := time.Now(); sent.Before(end); sent = time.Now() {
			c.commit(1 + rand.N(groups))
			latencies[i] = append(latencies[i], time.Since(sent))
		}
	})
	all := slices.Concat(latencies...)
	slices.Sort(all)
	rate := float64(len(all)-*clients) / duration.Seconds() // each client's last proposal finished late
	fmt.Printf(" %.0f | %.1f ms | %d |", rate, all[len(all)*99/100].Seconds()*1000, c.retries.Load())
	if *idle == 0 {
		return
	}

	debug.FreeOSMemory()
	time.Sleep(c.asleepAfter() + 3*time.Second)
	start, before := time.Now(), cpuSeconds()
	time.Sleep(*idle)
	cores := (cpuSeconds() - before) / time.Since(start).Seconds()
	debug.FreeOSMemory()
	var size, resident int
	must(fmt.Sscan(string(must(os.ReadFile("/proc/self/statm"))), &size, &resident))
	fmt.Printf(" %.3f | %d MiB |", cores, resident*os.Getpagesize()>>20)
}

func parallel(workers, n int, f func(i int)) {
	var wg sync.WaitGroup
	for w := range workers {
		wg.Go(func() {
			for i := w; i < n; i += workers {
				f(i)
			}
		})
	}
	wg.Wait()
}

func cpuSeconds() float64 {
	var u syscall.Rusage
	must(0, syscall.Getrusage(syscall.RUSAGE_SELF, &u))
	return time.Duration(u.Utime.Nano() + u.Stime.Nano()).Seconds()
}

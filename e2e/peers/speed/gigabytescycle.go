package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// A store pays for a write later: etcd when it compacts its history, and Pontoon also in the compactions of its engine.
// So writes are measured in cycles. A cycle has as many puts to random keys as there are keys, and ends with a compaction
// to the current revision. The second cycle includes the cleanup of the first.

const (
	cycleCallers = 64
	// debtSlackBytes is how much a node's pending work varies from one moment to the next: four memtables.
	debtSlackBytes = 256 << 20
	// inUseSlack is how much etcd's size in use may differ between two cycles that have the same history.
	inUseSlack = 1.05
)

// measureCycles runs two cycles, and reports the second.
func (t *turn) measureCycles() {
	t.putOncePerKey()
	pendingBefore := t.pendingWork()
	t.compactToCurrent()

	cpuBefore := t.cpu()
	writtenBefore := t.writtenBytes()
	began := time.Now()
	awaitProfiles := t.profileCycle()
	latencies := t.putOncePerKey()
	pendingAfter := t.pendingWork()
	t.compactToCurrent()
	seconds := time.Since(began).Seconds()

	puts := float64(t.o.size)
	written := t.writtenBytes() - writtenBefore
	replicas := float64(min(len(t.Nodes), max(t.o.replicas, 3)))
	t.show("cycle: put, 64 callers", "/s", puts/seconds)
	t.show("cycle: p99", "ms", quantile(latencies, 0.99))
	t.show("cycle: CPU of all nodes per put", "µs", (t.cpu()-cpuBefore)/puts)
	t.show("cycle: written by all nodes per put", "KB", written/puts/1e3)
	t.show("cycle: written per byte of a value, on one replica", "", written/puts/replicas/float64(t.o.value))
	t.showDiskUse("cycle, with its history")
	t.logf("pending work before the cycle: %+v; after it: %+v", pendingBefore, pendingAfter)
	if err := pendingAfter.exceeds(pendingBefore, len(t.Nodes)); err != nil {
		t.fail("the cycle leaves no more work than it found", err)
	}
	awaitProfiles()
}

// putOncePerKey makes as many puts as there are keys, and returns their latencies in milliseconds.
func (t *turn) putOncePerKey() []float64 {
	latencies := make([]float64, t.o.size)
	parallel(cycleCallers, t.o.size, func(n int) {
		if n%max(1, t.o.size/4) == 0 {
			t.logf("made %d of %d puts", n, t.o.size)
		}
		latencies[n] = timed(func() {
			t.retry("put a key", func(ctx context.Context) error {
				return failure(t.client(n).Put(ctx, t.randomKey(), t.nextValue()))
			})
		})
	})
	return latencies
}

// compactToCurrent does not wait for the removal of the history, as kube-apiserver does not.
func (t *turn) compactToCurrent() {
	revision := must(t.client(0).Get(t.ctx, heldKey, clientv3.WithCountOnly())).Header.Revision
	must(t.client(0).Compact(t.ctx, revision))
}

// writtenBytes returns what all nodes have written to the disk.
func (t *turn) writtenBytes() float64 {
	return must(t.procField("io", "write_bytes")) * float64(len(t.Nodes))
}

// pendingWork is the background work that all nodes still have to do, just before a compaction.
type pendingWork struct {
	collections float64 // Pontoon's unfinished garbage collections
	debtBytes   float64 // what Pontoon's engines have to compact, and their garbage beyond the allowance
	inUseBytes  float64 // etcd's; it includes what an earlier compaction has not removed yet
}

func (t *turn) pendingWork() pendingWork {
	scraped := fetchAll(t.Nodes, "/metrics", waitMax)
	if t.store == "etcd" {
		return pendingWork{inUseBytes: sumOf(scraped, "etcd_mvcc_db_total_size_in_use_in_bytes")}
	}
	return pendingWork{
		collections: sumOf(scraped, "pontoon_gc_backlog"),
		debtBytes:   sumOf(scraped, "pontoon_storage_compaction_debt_bytes") + sumOf(scraped, "pontoon_storage_excess_garbage_bytes"),
	}
}

func (w pendingWork) exceeds(earlier pendingWork, nodes int) error {
	switch {
	case w.collections > earlier.collections:
		return fmt.Errorf("%.0f garbage collections are unfinished", w.collections)
	case w.debtBytes > earlier.debtBytes+float64(nodes*debtSlackBytes):
		return fmt.Errorf("the engines' debt has grown from %.0f to %.0f MB", earlier.debtBytes/1e6, w.debtBytes/1e6)
	case w.inUseBytes > earlier.inUseBytes*inUseSlack:
		return fmt.Errorf("the size in use has grown from %.0f to %.0f MB", earlier.inUseBytes/1e6, w.inUseBytes/1e6)
	}
	return nil
}

// awaitIdle waits until the nodes together use less than a twentieth of a core, but for at most -wait.
func (t *turn) awaitIdle() {
	// Pontoon's cleanup pauses for up to ten seconds between its steps.
	const window, idleShare = 15 * time.Second, 0.05
	for end := time.Now().Add(t.o.wait); time.Now().Before(end); {
		before := t.cpu()
		time.Sleep(window)
		if t.cpu()-before < idleShare*float64(window.Microseconds()) {
			return
		}
	}
	t.logf("the nodes are still busy after %v", t.o.wait)
}

// profileCycle saves a CPU profile of each Pontoon node in -profile, for the first -time of the cycle.
func (t *turn) profileCycle() (await func()) {
	var wg sync.WaitGroup
	if t.o.profile == "" || t.store == "etcd" {
		return wg.Wait
	}
	duration := t.o.duration(time.Minute)
	wg.Go(func() {
		check(os.MkdirAll(t.o.profile, 0o755))
		path := fmt.Sprintf("/debug/pprof/profile?seconds=%.0f", max(1, duration.Seconds()))
		for i, profile := range fetchAll(t.Nodes, path, duration+waitMax) {
			check(os.WriteFile(filepath.Join(t.o.profile, t.store+"-"+t.Nodes[i].Name+".pprof"), profile, 0o644))
		}
	})
	return wg.Wait
}

package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/proc"
	"github.com/pontoon-kv/pontoon/internal/clock"
)

const progressLogInterval = 20 * time.Second

// nodeUsage is what nodes have used since they started.
type nodeUsage struct {
	peakMiB      float64 // of one node
	sent, copied float64 // bytes to other nodes, and the snapshots among them
	fallbacks    float64 // spills, and scans of history for watchers
}

// usageMeter adds up the usage of all processes that a cluster has had. It counts a process up to the last read before
// its end.
type usageMeter struct {
	nodes []*proc.Node

	mu    sync.Mutex
	byPID map[int]nodeUsage
}

func (m *usageMeter) read() (total nodeUsage) {
	for _, n := range m.nodes {
		pid := n.PID()
		peak, err := procField(n, "status", "VmHWM")
		text, scrapeErr := scrapeNode(n)
		if err != nil || scrapeErr != nil || pid != n.PID() {
			continue // it is down
		}
		scraped := [][]byte{text}
		m.mu.Lock()
		m.byPID[pid] = nodeUsage{
			peakMiB: peak / 1024, sent: sumOf(scraped, "etcd_network_peer_sent_bytes_total"),
			copied:    sumOf(scraped, "pontoon_raft_snapshot_bytes_total", `"sent"`),
			fallbacks: sumOf(scraped, "pontoon_watch_spills_total") + sumOf(scraped, "pontoon_watch_catch_up_windows_total"),
		}
		m.mu.Unlock()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, u := range m.byPID {
		total = nodeUsage{max(total.peakMiB, u.peakMiB), total.sent + u.sent, total.copied + u.copied, total.fallbacks + u.fallbacks}
	}
	return total
}

func scrapeNode(n *proc.Node) ([]byte, error) {
	resp, err := (&http.Client{Timeout: attemptTimeout}).Get(n.Client + "/metrics")
	if err != nil {
		return nil, err
	}
	defer func() { _ = resp.Body.Close() }()
	return io.ReadAll(resp.Body)
}

// startProgressLog logs the state of the run at intervals, so that these figures survive any failure.
func (r *kubeRun) startProgressLog() (stop func()) {
	ctx, cancel := context.WithCancel(r.ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		for writes, at := r.writes.Load(), time.Now(); clock.Sleep(ctx, progressLogInterval); writes, at = r.writes.Load(), time.Now() {
			line := fmt.Sprintf("%.0f writes/s, %d retries so far", float64(r.writes.Load()-writes)/time.Since(at).Seconds(), r.retries.Load())
			used := r.usage.read()
			line += fmt.Sprintf("; peak memory %.0f MiB, %.0f MiB on disk", used.peakMiB, r.diskUse()*float64(len(r.Nodes)))
			if size, err := r.size(); err == nil {
				line += fmt.Sprintf("; %.0f MB in %.0f ranges, %.0f MB copied, %.0f fallbacks",
					size.megabytes, size.ranges, used.copied/1e6, used.fallbacks)
			}
			r.logf("%s", line)
			r.saveLogs()
		}
	})
	return func() { cancel(); wg.Wait(); r.saveLogs() }
}

// saveLogs copies the nodes' logs to -profile.
func (r *kubeRun) saveLogs() {
	if r.o.profile == "" {
		return
	}
	for _, n := range r.Nodes {
		text, err := os.ReadFile(n.Log)
		if err == nil {
			err = os.WriteFile(filepath.Join(r.o.profile, r.store+"-"+n.Name+".log"), text, 0o644)
		}
		if err != nil {
			r.logf("failed to save a log: %v", err)
		}
	}
}

// checkNodes fails the run if a node has exited by itself, which the clients' failover would hide.
func (r *kubeRun) checkNodes() {
	for _, n := range r.Nodes {
		if _, err := procField(n, "status", "VmHWM"); err != nil && n != r.killed {
			r.fail("nodes keep running", fmt.Errorf("%s has exited; the end of its log:\n%s", n.Name, n.LogTail(20)))
		}
	}
}

package main

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/proc"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

const (
	waitMax    = 2 * time.Minute // what a user will wait for new nodes to help
	settlePoll = 2500 * time.Millisecond
)

func (c *cluster) admin() pontoonpb.AdminClient {
	return pontoonpb.NewAdminClient(c.client(0).ActiveConnection())
}

// settle waits until no range or leader has changed for -rest, or until -wait has passed since began. done counts the
// requests of the current load.
func (t *throttled) settle(began time.Time, done *atomic.Int64) {
	if t.store == "etcd" || t.o.wait == 0 {
		return
	}
	ctx, cancel := context.WithDeadline(t.ctx, began.Add(t.o.wait))
	defer cancel()
	previous := ""
	changed := time.Now()
	polled := changed
	doneBefore := done.Load()
	for {
		state, summary := t.layout(ctx)
		if ctx.Err() != nil {
			t.logf("placement was not seen to rest within -wait; its last change was after %.0f s", changed.Sub(began).Seconds())
			return
		}
		if state == "" || state != previous {
			previous = state
			changed = time.Now()
			rate := float64(done.Load()-doneBefore) / time.Since(polled).Seconds()
			t.logf("after %.0f s, at %.0f/s: %s", time.Since(began).Seconds(), rate, summary)
		} else if time.Since(changed) >= t.o.rest {
			t.logf("placement rests; its last change was after %.0f s", changed.Sub(began).Seconds())
			return
		}
		doneBefore = done.Load()
		polled = time.Now()
		clock.Sleep(ctx, settlePoll)
	}
}

// layout describes the ranges. The state changes with any split, merge, move, new leader or new sequencer, and is
// empty while it is unknown or a replica is moving.
func (b *bench) layout(ctx context.Context) (state, summary string) {
	resp, err := b.admin().RangeList(ctx, &pontoonpb.RangeListRequest{})
	if err != nil {
		return "", fmt.Sprint("failed to list the ranges: ", err)
	}
	status, err := b.client(0).Status(ctx, b.Nodes[0].Client)
	if err != nil {
		return "", fmt.Sprint("failed to find the sequencer: ", err)
	}
	var all strings.Builder
	fmt.Fprintln(&all, status.Leader)
	var ranges int
	led, held, stable := map[uint64]int{}, map[uint64]int{}, true
	for _, r := range resp.Ranges {
		fmt.Fprintln(&all, r.Range, r.Term)
		if ids.RangeID(r.GetRange().GetId()) < ids.FirstUserRange {
			continue
		}
		ranges++
		replicas := r.GetRange().GetReplicas()
		stable = stable && r.Leader != 0 && (b.o.replicas == 0 || len(replicas) == b.o.replicas)
		led[r.Leader]++
		for _, replica := range replicas {
			held[replica.GetNode()]++
		}
	}
	summary = fmt.Sprintf("%d ranges; the sequencer on %x; leaders/replicas by node:", ranges, status.Leader)
	for _, n := range slices.Sorted(maps.Keys(held)) {
		summary += fmt.Sprintf(" %d/%d", led[n], held[n])
	}
	if !stable {
		return "", summary
	}
	return all.String(), summary
}

// fetchAll returns each node's response to an HTTP request.
func fetchAll(nodes []*proc.Node, path string, timeout time.Duration) [][]byte {
	bodies := make([][]byte, len(nodes))
	client := http.Client{Timeout: timeout}
	parallel(len(bodies), len(bodies), func(i int) {
		resp := must(client.Get(nodes[i].Client + path))
		defer func() { _ = resp.Body.Close() }()
		if bodies[i] = must(io.ReadAll(resp.Body)); resp.StatusCode != http.StatusOK {
			abort(fmt.Errorf("failed to get %s from %s: %s", path, nodes[i].Name, resp.Status))
		}
	})
	return bodies
}

func (t *throttled) fetch(path string) [][]byte { return fetchAll(t.Nodes, path, waitMax+t.o.time) }

func (t *throttled) scrape() [][]byte { return t.fetch("/metrics") }

// sumOf adds up the series of a metric that have all the labels, over all nodes.
func sumOf(scraped [][]byte, metric string, labels ...string) (sum float64) {
	for _, text := range scraped {
		for line := range strings.Lines(string(text)) {
			rest, ok := strings.CutPrefix(line, metric)
			lacks := func(label string) bool { return !strings.Contains(rest, label) }
			if ok && strings.IndexAny(rest, "{ ") == 0 && !slices.ContainsFunc(labels, lacks) {
				sum += must(strconv.ParseFloat(strings.TrimSpace(rest[strings.LastIndex(rest, " "):]), 64))
			}
		}
	}
	return sum
}

// saveState saves what explains a leak in a subdirectory of -profile.
func (o *options) saveState(name string, nodes []*proc.Node) {
	if o.profile == "" {
		return
	}
	dir := filepath.Join(o.profile, name)
	check(os.MkdirAll(dir, 0o755))
	for suffix, path := range map[string]string{
		".goroutines": goroutinesPath, ".heap": "/debug/pprof/heap", ".metrics": "/metrics",
	} {
		for i, body := range fetchAll(nodes, path, waitMax) {
			check(os.WriteFile(filepath.Join(dir, nodes[i].Name+suffix), body, 0o644))
		}
	}
	for _, n := range nodes {
		listing, _ := exec.Command("ls", "-lR", n.Dir).CombinedOutput() // it fails if a file vanishes meanwhile
		check(os.WriteFile(filepath.Join(dir, n.Name+".files"), listing, 0o644))
	}
}

// profile starts the recording of -profile, which takes some of the nodes' quota. finish logs the fixed costs per
// request, and saves the files.
func (t *throttled) profile(work string, p *phase) (finish func()) {
	if t.o.profile == "" || t.store == "etcd" {
		return func() {}
	}
	before := t.scrape()
	done := p.done.Load()
	var wg sync.WaitGroup
	dir := filepath.Join(t.o.profile, fmt.Sprintf("%s-%s-%d", fileName(t.name), work, p.callers))
	wg.Go(func() { t.saveProfiles(dir, t.o.duration(t.o.window())) })
	return func() {
		wg.Wait()
		after := t.scrape()
		requests := float64(max(1, p.done.Load()-done))
		each := func(metric string, labels ...string) float64 {
			return (sumOf(after, metric, labels...) - sumOf(before, metric, labels...)) / requests
		}
		frames := func(class string) float64 {
			return each("pontoon_transport_frames_total", `"out"`, strconv.Quote(class))
		}
		if p.request != nil { // floods do not count their requests here
			t.logf("per request: %.2f Raft, %.2f call and %.2f bulk frames, %.2f log syncs, %.2f exchanges; mean linger %.1f ms",
				frames("raft"), frames("calls"), frames("bulk"), each("pontoon_raft_log_sync_duration_seconds_count"),
				each("pontoon_exchange_sent_total"), 1000*sumOf(after, "pontoon_linger_seconds")/float64(len(after)))
		}
	}
}

// saveProfiles records a CPU profile of each node, and saves it with the node's metrics and log.
func (t *throttled) saveProfiles(dir string, length time.Duration) {
	profiles := t.fetch(fmt.Sprintf("/debug/pprof/profile?seconds=%.0f", max(1, length.Seconds())))
	metrics := t.scrape()
	check(os.MkdirAll(dir, 0o755))
	for i, n := range t.Nodes {
		for suffix, data := range map[string][]byte{".pprof": profiles[i], ".metrics": metrics[i], ".log": must(os.ReadFile(n.Log))} {
			check(os.WriteFile(filepath.Join(dir, n.Name+suffix), data, 0o644))
		}
	}
}

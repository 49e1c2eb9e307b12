package proc

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

var manyRanges = flag.Int("proc.ranges", 0, "run TestManyRanges with this many ranges")

// TestManyRanges: six nodes with many ranges serve puts without an error, while a seventh joins and one is
// replaced. The nodes serve /debug/pprof/.
func TestManyRanges(t *testing.T) {
	if *manyRanges == 0 {
		t.Skip("needs -proc.ranges")
	}
	c, err := NewCluster(binary(t), t.TempDir(), 6,
		"--initial-splits", strconv.Itoa(*manyRanges), "--replicas", "3", "--enable-pprof")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Stop)
	m := &manyRangesRun{t: t, c: c, ctx: t.Context(), began: time.Now()}
	if deadline, ok := t.Deadline(); ok {
		var cancel context.CancelFunc
		m.ctx, cancel = context.WithDeadline(m.ctx, deadline.Add(-20*time.Second))
		defer cancel()
	}
	m.must(c.Start(m.ctx))
	// Clients use the nodes that stay. A call to a node that stops may fail, as in etcd.
	m.client, err = clientv3.New(clientv3.Config{Endpoints: c.Endpoints()[:5], Logger: zap.NewNop()})
	m.must(err)
	defer m.client.Close()
	m.await("all ranges have leaders", func(map[string]int) bool { return true })

	stop := m.startWriters()
	defer stop()
	seventh, err := c.Join()
	m.must(err)
	share := 3 * *manyRanges / 7
	m.await("the seventh node has its share", func(replicas map[string]int) bool {
		return replicas[seventh.Name] >= share*8/10
	})
	old := c.Nodes[5]
	eighth, err := c.Join()
	m.must(err)
	m.must(eighth.WaitReady(m.ctx))
	decommission := exec.CommandContext(m.ctx, c.bin, "node", "decommission", old.Name, "--yes", "--endpoints", c.Nodes[0].Client)
	if out, err := decommission.CombinedOutput(); err != nil {
		t.Fatalf("decommission: %v\n%s", err, out[max(0, len(out)-2000):])
	}
	m.await("a node is replaced", func(replicas map[string]int) bool {
		return replicas[old.Name] == 0 && replicas[eighth.Name] >= share*8/10
	})
	m.must(old.Kill())
	stop()
	m.checkKeys()
}

type manyRangesRun struct {
	t      *testing.T
	ctx    context.Context
	c      *Cluster
	client *clientv3.Client
	began  time.Time

	mu      sync.Mutex
	written map[string]int64 // the revisions of acknowledged puts
	slowest time.Duration
}

func (m *manyRangesRun) must(err error) {
	m.t.Helper()
	if err != nil {
		m.t.Fatal(err)
	}
}

// await waits until all ranges have leaders, and the replicas per node name satisfy a condition.
func (m *manyRangesRun) await(what string, ok func(replicas map[string]int) bool) {
	m.t.Helper()
	admin := pontoonpb.NewAdminClient(m.client.ActiveConnection())
	for round := 1; ; round++ {
		o, err := admin.Overview(m.ctx, &pontoonpb.OverviewRequest{})
		replicas, leaders := map[string]int{}, 0
		for _, n := range o.GetNodes() {
			replicas[n.GetStanding().GetNode().GetName()] = int(n.GetStanding().GetReplicas())
			leaders += int(n.GetStanding().GetLeaders())
		}
		state := fmt.Sprintf("%d leaders, replicas %v; %s", leaders, replicas, m.usage())
		switch {
		case err == nil && leaders >= *manyRanges && ok(replicas):
			m.t.Logf("%s: %s", what, state)
			return
		case m.ctx.Err() != nil || m.t.Failed():
			m.t.Fatalf("gave up waiting until %s: %v\n%s", what, err, m.c.Nodes[0].LogTail(20))
		case round%10 == 0:
			m.t.Logf("waiting: %s", state)
		}
		time.Sleep(time.Second)
	}
}

func (m *manyRangesRun) usage() string {
	var rss int64
	var cpu time.Duration
	for _, n := range m.c.Nodes {
		used, _ := n.CPU() // 0 for a node that has stopped
		rss, cpu = rss+n.RSS(), cpu+used
	}
	return fmt.Sprintf("after %v, %v of CPU, %d MiB", time.Since(m.began).Round(time.Second), cpu.Round(time.Second), rss>>20)
}

// startWriters puts new keys into random ranges, up to 200 per second, until stop is called.
func (m *manyRangesRun) startWriters() (stop func()) {
	m.written = map[string]int64{}
	var wg sync.WaitGroup
	var stopped atomic.Bool
	for range 10 {
		wg.Go(func() {
			for ; !stopped.Load(); time.Sleep(50 * time.Millisecond) {
				r := rand.Uint64()
				key, began := string([]byte{byte(r), byte(r >> 8), byte(r >> 16)})+strconv.FormatUint(r, 36), time.Now()
				resp, err := m.client.Put(m.ctx, key, strings.Repeat("v", 100))
				if err != nil {
					m.t.Errorf("put %q, %s: %v", key, m.usage(), err)
					return
				}
				m.mu.Lock()
				m.written[key], m.slowest = resp.Header.Revision, max(m.slowest, time.Since(began))
				m.mu.Unlock()
			}
		})
	}
	return func() {
		stopped.Store(true)
		wg.Wait()
	}
}

// checkKeys compares the whole keyspace with the acknowledged puts.
func (m *manyRangesRun) checkKeys() {
	bounds := []string{"\x00"}
	for b := 1; b < 256; b++ {
		bounds = append(bounds, string([]byte{byte(b)}))
	}
	found := 0
	for i, end := range append(slices.Clone(bounds[1:]), "\x00") {
		resp, err := m.client.Get(m.ctx, bounds[i], clientv3.WithRange(end), clientv3.WithKeysOnly())
		m.must(err)
		for _, kv := range resp.Kvs {
			if found++; kv.ModRevision != m.written[string(kv.Key)] {
				m.t.Errorf("%q has revision %d, want %d", kv.Key, kv.ModRevision, m.written[string(kv.Key)])
			}
		}
	}
	if found != len(m.written) || found == 0 {
		m.t.Errorf("found %d of %d keys", found, len(m.written))
	}
	m.t.Logf("%d puts, the slowest in %v; %s", len(m.written), m.slowest.Round(time.Millisecond), m.usage())
}

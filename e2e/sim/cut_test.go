package sim

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// slowCluster reads ranges slowly, as if they were large.
type slowCluster struct {
	backup.Cluster
	rng *rand.Rand
}

func (s slowCluster) History(
	ctx context.Context, d *ids.Descriptor, span ids.Span, floor, to ids.Revision, index uint64,
	fn func(*kvevent.Event) bool,
) error {
	time.Sleep(time.Duration(s.rng.Int64N(int64(500 * time.Millisecond))))
	return s.Cluster.History(ctx, d, span, floor, to, index, fn)
}

// snapshot takes a snapshot through a node, slowly. It returns an error if the node dies meanwhile.
func (n *Node) snapshot(ctx context.Context, rng *rand.Rand) ([]byte, error) {
	return call(ctx, n, func(ctx context.Context, p *node.Node) ([]byte, error) {
		cfg := p.BackupConfig()
		cfg.Dir, cfg.Cluster = cfg.Dir+"-slowly", slowCluster{cfg.Cluster, rng}
		s, err := backup.New(cfg)
		if err != nil {
			return nil, err
		}
		defer func() { _ = s.Close() }()
		var file bytes.Buffer
		err = s.Snapshot(ctx, backup.Options{}, func(snap *backup.Snapshot) error {
			_, err := snap.WriteTo(&file)
			return err
		})
		return file.Bytes(), err
	})
}

// TestCut takes snapshots without pause, while ranges split, merge and move, nodes die, history is compacted,
// and transactions over several ranges and leases come and go. Each snapshot has exactly what a watch of all
// keys has seen up to its revision.
func TestCut(t *testing.T) {
	longtest.Skip(t)
	seeds(t, func(t *testing.T, seed uint64) {
		opt := Options{Seed: seed, Nodes: 3 + 2*int(seed%2), Splits: 3}
		opt.Configure = func(_ int, cfg *node.Config) { cfg.Retention = time.Second }
		c := New(t, opt)
		all := c.follow(1, 2) // before anything is compacted
		w := c.StartClients(ClientOptions{Clients: 6, Think: 20 * time.Millisecond})
		bank := c.OpenBank(BankOptions{Prefix: "b", Clients: 3, Readers: 1, Think: 50 * time.Millisecond})
		var files [][]byte
		var wg sync.WaitGroup
		stop := make(chan struct{})
		wg.Go(func() {
			rng := rand.New(rand.NewPCG(seed, 4))
			for i := 0; ; i++ {
				select {
				case <-stop:
					return
				default:
				}
				staying := c.staying()
				if file, err := staying[i%len(staying)].snapshot(context.Background(), rng); err == nil {
					files = append(files, file)
				}
				time.Sleep(100 * time.Millisecond)
			}
		})
		wg.Go(func() { w.compactBehind(all, stop) })
		c.Nemesis(*durationFlag, AllFaults|Splits|Merges|Moves)
		close(stop)
		wg.Wait() // the last one is taken without faults
		t.Log(bank.CloseBank())
		v := c.Verify(w)
		events := all.finish(v.Revision)
		for i, file := range files {
			if err := compareFile(file, events); err != nil {
				t.Errorf("seed %d: snapshot %d of %d: %v", seed, i, len(files), err)
			}
		}
		t.Logf("%d snapshots, %d events", len(files), len(events))
		if len(files) == 0 {
			t.Errorf("seed %d: only %d snapshots were taken", seed, len(files))
		}
	})
}

// compactBehind compacts what a follower has seen, again and again until stop is closed.
func (w *Clients) compactBehind(f *follower, stop chan struct{}) {
	for i := 0; ; i++ {
		select {
		case <-stop:
			return
		case <-time.After(200 * time.Millisecond):
		}
		next, _, _ := f.state()
		if next-1 <= w.compactAsked.Load() {
			continue
		}
		w.compactAsked.Store(next - 1) // clients may not read below it from now on
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		_, _ = w.c.Node(1+i%w.c.Size()).KV().Compact(ctx, &pb.CompactionRequest{Revision: next - 1})
		cancel()
	}
}

// finish waits for all events up to a revision, and returns them.
func (f *follower) finish(last int64) []string {
	f.c.t.Helper()
	f.c.Eventually(ProgressWithin, "all events", func() error {
		if next, _, wrong := f.state(); next <= last || wrong != "" {
			return fmt.Errorf("%d of %d; %s", next, last, wrong)
		}
		return nil
	})
	f.stop()
	<-f.done
	_, events, _ := f.state()
	return events
}

// compareFile compares a snapshot with all events. It has those above the compaction floor, and the last one
// of each key at or below it.
func compareFile(file []byte, events []string) error {
	f, err := etcdfile.Open(bytes.NewReader(file), int64(len(file)))
	if err != nil {
		return err
	}
	content, err := f.Content()
	if err != nil {
		return err
	}
	got := map[string]bool{}
	err = f.Versions(func(r etcdfile.Revision, kv *etcdfile.KeyValue, _ []byte) error {
		if r.Tombstone && r.Main == content.Last && kv.Key[0] == 0 {
			return nil // it stands for the revision alone
		}
		got[eventText(int64(r.Main), kv.Key, r.Tombstone, int64(kv.Create), kv.Version, kv.Value)] = true
		return nil
	})
	if err != nil {
		return err
	}
	floor, want, newer := int64(content.Finished), map[string]bool{}, map[string]bool{}
	for _, text := range slices.Backward(events) {
		var rev int64
		var key string
		var deleted bool
		if _, err := fmt.Sscan(text, &rev, &key, &deleted); err != nil {
			return err
		}
		if rev > int64(content.Last) {
			continue
		}
		if rev > floor || !newer[key] && (!deleted || rev == floor) {
			want[text] = true
		}
		newer[key] = newer[key] || rev <= floor
	}
	if maps.Equal(got, want) {
		return nil
	}
	for text := range want {
		if !got[text] {
			return fmt.Errorf("revisions %d to %d: %q is missing", floor, content.Last, text)
		}
	}
	return fmt.Errorf("revisions %d to %d: %d versions, not %d", floor, content.Last, len(got), len(want))
}

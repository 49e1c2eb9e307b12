package sim

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	backups "github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/backup/archive/store/storetest"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/multiraft/rafttrace"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	"github.com/pontoon-kv/pontoon/storage"
	"github.com/pontoon-kv/pontoon/storage/storagetest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/raft/v3/raftpb"
)

func (n *Node) dataDir() string { return fmt.Sprintf("/n%d/data/", n.index) }

// flipBit flips the bit that findData chooses. It returns the file's path, or "".
func (n *Node) flipBit(at func(content []byte) int) string {
	path, offset := n.findData(at)
	if path != "" {
		n.c.Logf("flip a bit at %d in %s", offset, path)
		n.c.must(storagetest.Flip(n.disk(), path, offset))
	}
	return path
}

// findData chooses a byte in a file with replicated data, which is a blob file or a table without Raft's records. at
// returns the offset, or -1 to skip a file. The path is empty if it skips all.
func (n *Node) findData(at func(content []byte) int) (path string, offset int) {
	disk, dir := n.disk(), n.dataDir()
	names, err := disk.List(dir)
	n.c.must(err)
	slices.Sort(names)
	for _, name := range slices.Backward(names) {
		content := storagetest.ReadData(disk, dir+name)
		if content == nil {
			continue
		}
		if offset := at(content); offset >= 0 {
			return dir + name, offset
		}
	}
	return "", 0
}

// flipWorld is a cluster whose three user ranges have flipKeys values each, in tables that span the ranges. Memtables
// take up the block cache, so reads reach the files.
type flipWorld struct {
	*Cluster
	size    int
	rev     int64
	backups *backups.Archive
}

const flipKeys = 60

func flipKey(r, k int) string { return fmt.Sprintf("%s/%02d", Key((2*r+1)*Keys/6), k) }

func (w *flipWorld) value(r, k int) []byte {
	b := make([]byte, w.size)
	_, _ = rand.NewChaCha8([32]byte{byte(r), byte(k)}).Read(b)
	return b
}

func newFlipWorld(t *testing.T, seed uint64, nodes, valueBytes int, observers ...func(node int, e rafttrace.Event)) *flipWorld {
	location := backups.New(&storetest.Memory{})
	configure := func(i int, cfg *node.Config) {
		cfg.Archive = location
		for _, observe := range observers {
			trace := cfg.RaftTrace
			cfg.RaftTrace = func(e rafttrace.Event) { observe(i, e); trace(e) }
		}
	}
	w := &flipWorld{size: valueBytes, backups: location, Cluster: New(t, Options{
		Seed: seed, Nodes: nodes, Splits: 2, CheckRaft: true, ExitOnError: true, Configure: configure,
	})}
	time.Sleep(3 * time.Second)
	for i := range 3 * flipKeys {
		w.rev = mustPut(t, w.Cluster, 1, flipKey(i%3, i/3), string(w.value(i%3, i/3)))
	}
	time.Sleep(30 * time.Second) // a replica that moves after the defragmentation may have its values only in memory
	w.defragment()
	return w
}

func (w *flipWorld) defragment() {
	for _, n := range w.all() {
		w.must(errorOf(n.Process().Maintenance().Defragment(w.t.Context(), &pb.DefragmentRequest{})))
	}
	time.Sleep(time.Second) // until the old files are deleted
}

func (w *flipWorld) flip(i, r, k int) {
	if w.Node(i).flipBit(func(content []byte) int { return bytes.Index(content, w.value(r, k)[100:132]) }) == "" {
		w.t.Fatalf("no file of node %d has %s", i, flipKey(r, k))
	}
}

// read lists a range in each way, without retries.
func (w *flipWorld) read(through, r int) {
	for _, req := range []*pb.RangeRequest{{Serializable: true, Revision: w.rev}, {}, {Serializable: true}} {
		req.Key, req.RangeEnd = []byte(flipKey(r, 0)), []byte(flipKey(r, flipKeys))
		ctx, cancel := context.WithTimeout(w.t.Context(), 5*time.Second)
		resp, err := w.Node(through).KV().Range(ctx, req)
		if cancel(); err != nil || len(resp.Kvs) != flipKeys {
			w.t.Fatalf("%v through node %d: %d keys, %v", req, through, len(resp.GetKvs()), err)
		}
		for k, kv := range resp.Kvs {
			if !bytes.Equal(kv.Value, w.value(r, k)) {
				w.t.Fatalf("node %d returns a wrong value of %s", through, kv.Key)
			}
		}
	}
}

func (w *flipWorld) readAll() {
	for i := range 3 * w.Size() {
		w.read(1+i/3, i%3)
	}
}

func (w *flipWorld) descriptor(r int) *ids.Descriptor {
	all := w.raft.ranges()
	return all[slices.IndexFunc(all, func(d *ids.Descriptor) bool { return d.ID == RangeID(r) })]
}

// awaitRepair also rewrites all tables, which fails if a corrupt block is left.
func (w *flipWorld) awaitRepair() {
	w.compareReplicas(1)
	w.Eventually(time.Minute, "all ranges have three voters", func() error { return w.Settled(1, 3) })
	awaitTolerance(w.Cluster, 1, 1, "")
	w.defragment()
	w.readAll()
}

// TestFlippedBits corrupts a different range on each of three nodes: one that runs, one that is down, and one whose
// power fails during the repair.
func TestFlippedBits(t *testing.T) {
	for _, nodes := range []int{3, 5} {
		t.Run(fmt.Sprint(nodes), func(t *testing.T) {
			seeds(t, func(t *testing.T, seed uint64) {
				rng := rand.New(rand.NewPCG(seed, uint64(nodes)))
				w := newFlipWorld(t, seed, nodes, oneOf(rng, 1000, 1000, 5000))
				var victims []int
				for _, r := range rng.Perm(3) {
					i := oneOf(rng, slices.DeleteFunc(w.votersOf(w.descriptor(r)), func(i int) bool { return slices.Contains(victims, i) })...)
					if victims = append(victims, i); len(victims) == 2 {
						w.Kill(i)
					}
					w.flip(i, r, oneOf(rng, 20+rng.IntN(20), []int{0, 0, flipKeys - 1}[r])) // the first two ranges share a block
				}
				w.Restart(victims[1])
				w.AwaitReady(ProgressWithin)
				w.readAll()
				time.Sleep(time.Duration(rng.IntN(3000)) * time.Millisecond)
				w.PowerOff(victims[2])
				w.Restart(victims[2])
				w.awaitRepair()
				o, err := w.Node(1).Process().Admin().Overview(auth.AsNode(t.Context()), &pontoonpb.OverviewRequest{})
				if !slices.ContainsFunc(o.GetWarnings(), func(p *pontoonpb.Problem) bool { return p.Kind == "table-corrupt" }) {
					t.Errorf("the warnings are %v: %v", o.GetWarnings(), err)
				}
			})
		})
	}
}

// TestOneIntactReplica: it serves and repairs the range, although it was down while the others had the newest write.
func TestOneIntactReplica(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		w := newFlipWorld(t, seed, 3, 1000)
		w.Kill(3)
		mustPut(t, w.Cluster, 1, flipKey(1, flipKeys), "newest")
		w.flip(1, 1, 20)
		w.flip(2, 1, 40)
		_, _ = w.check(1, RangeID(1))
		awaitTolerance(w.Cluster, 1, 0, "replica-unreadable")
		w.Restart(3)
		w.AwaitReady(ProgressWithin)
		w.readAll()
		w.awaitRepair()
		if v, err := get(w.Cluster, 1, flipKey(1, flipKeys)); v != "newest" {
			t.Errorf("got %q, %v", v, err)
		}
	})
}

// TestApplyMeetsFlippedBits: two replicas fail to delete a span. The repair needs their votes, and a watcher needs all events.
func TestApplyMeetsFlippedBits(t *testing.T) {
	for name, leads := range map[string]bool{"followers": false, "leader": true} {
		t.Run(name, func(t *testing.T) {
			seeds(t, func(t *testing.T, seed uint64) {
				var victims [4]atomic.Bool
				var w *flipWorld
				const inlineBytes = 500 // a deletion does not read separated values
				w = newFlipWorld(t, seed, 3, inlineBytes, func(i int, e rafttrace.Event) {
					if e.Point == rafttrace.BeforeApply && e.Range.ID == RangeID(1) && slices.ContainsFunc(e.Entries, deletesSpan) &&
						victims[i].Swap(false) {
						w.flip(i, 1, 30)
					}
				})
				first := w.Leader(RangeID(1))
				if !leads {
					first = first%3 + 1
				}
				victims[first].Store(true)
				victims[first%3+1].Store(true)
				cli := w.Client(first, nil)
				defer cli.Close()
				ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
				defer cancel()
				events := cli.Watch(ctx, flipKey(1, flipKeys-1), clientv3.WithCreatedNotify())
				<-events
				time.Sleep(time.Second)
				w.must(errorOf(cli.Delete(ctx, "k", clientv3.WithPrefix())))
				if got := <-events; len(got.Events) != 1 || victims[first].Load() {
					t.Fatalf("the watcher got %v; the flip is pending: %v", got, victims[first].Load())
				}
				w.compareReplicas(1)
			})
		})
	}
}

func deletesSpan(e *raftpb.Entry) bool {
	h, _, err := logentry.Decode(e.GetData())
	return err == nil && len(h.Deletes) > 0
}

// TestCorruptReplicaKeepsQuorum: while another node is down, the replica has to stay. Its node reads from the intact one.
func TestCorruptReplicaKeepsQuorum(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		w := newFlipWorld(t, seed, 3, 1000)
		w.Kill(3)
		time.Sleep(3 * time.Second)
		leader := w.Leader(RangeID(1))
		w.flip(leader, 1, 30)
		for range 4 {
			w.read(leader, 1)
			w.must(errorOf(put(w.Cluster, leader, flipKey(1, flipKeys), "x")))
			time.Sleep(3 * time.Second)
		}
		w.Restart(3)
		w.awaitRepair()
	})
}

// TestCorruptReplicaLags: it has missed a split, and accepts no snapshot that would tell it.
func TestCorruptReplicaLags(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		catchUpBySnapshot(t)
		w := newFlipWorld(t, seed, 3, 1000)
		w.Kill(3)
		w.flip(3, 0, 0)
		w.Eventually(ProgressWithin, "the split", func() error { return w.Split(1, flipKey(0, 30)) })
		for range 100 { // keeps the range awake until its log is truncated
			mustPut(t, w.Cluster, 1, Key(0), strings.Repeat("x", 4<<10))
			time.Sleep(50 * time.Millisecond)
		}
		w.Restart(3)
		time.Sleep(time.Second)
		for _, s := range w.Node(3).Process().Statuses() {
			if s.Descriptor.ID > RangeID(2) {
				t.Fatal("node 3 has applied the split")
			}
		}
		w.awaitRepair()
	})
}

// TestRepairWaitsForTheUpgrade: until then a node may be rolled back to 0.4.0, which would not know of the corruption.
func TestRepairWaitsForTheUpgrade(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		w := newFlipWorld(t, seed, 3, 1000)
		w.unfinishUpgrade()
		time.Sleep(3 * time.Second)
		w.Kill(1)
		w.flip(1, 0, 0)
		e, err := storage.Open(storage.Config{Dir: w.Node(1).dataDir(), FS: w.Node(1).disk()})
		if err == nil {
			_ = e.Close()
		}
		if !errors.As(err, new(*storage.CorruptError)) {
			t.Errorf("got %v, want a corrupt directory", err)
		}
	})
}

// TestNoIntactReplica: the first replica to find its corruption has the last copy of a key, so it must not be erased.
func TestNoIntactReplica(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		w := newFlipWorld(t, seed, 3, 1000)
		before := w.descriptor(1)
		for i, k := range []int{20, 40, 40} {
			w.flip(1+i, 1, k)
		}
		w.must(errorOf(get(w.Cluster, 1, flipKey(1, 20))))
		time.Sleep(20 * time.Second)
		if now := w.descriptor(1); now.Generation != before.Generation {
			t.Fatalf("%v has become %v", before, now)
		}
		w.read(1, 0)
		w.read(1, 2)
	})
}

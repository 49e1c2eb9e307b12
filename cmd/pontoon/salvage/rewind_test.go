package salvage

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/peer/identity"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	"github.com/pontoon-kv/pontoon/storage"
	"github.com/pontoon-kv/pontoon/txn"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/raft/v3/raftpb"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// images are volume snapshots of nodes, as Options for their salvage.
type images struct{ Options }

func newImages() *images { return &images{Options{FS: vfs.NewCrashableMem()}} }

// take adds images of some nodes, all from one moment.
func (m *images) take(t *testing.T, c *cluster, nodes ...int) {
	now := c.disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: rand.New(rand.NewPCG(0, 0))})
	for _, i := range nodes {
		_, err := vfs.Clone(now, m.FS, dirOf(i), dirOf(i))
		must(t, err)
		m.Dirs = append(m.Dirs, dirOf(i))
	}
}

// salvaged is the result of a salvage.
type salvaged struct {
	*Survey
	content *etcdfile.Content
	keys    map[string]int64 // with their revisions
}

func (m *images) salvage(t *testing.T) salvaged {
	t.Helper()
	s, file, err := save(m.Options)
	must(t, err)
	db, err := etcdfile.Open(bytes.NewReader(file), int64(len(file)))
	must(t, err)
	out := salvaged{Survey: s, keys: map[string]int64{}}
	out.content, err = db.Content()
	must(t, errors.Join(err, db.Versions(func(r etcdfile.Revision, kv *etcdfile.KeyValue, _ []byte) error {
		if out.keys[string(kv.Key)] = int64(kv.Mod); r.Tombstone {
			delete(out.keys, string(kv.Key))
		}
		return nil
	})))
	return out
}

// oracle records the revisions that the cluster has acknowledged for each key.
type oracle struct {
	mu     sync.Mutex
	writes map[string][]int64
	last   int64
}

// write puts keys in one transaction.
func (o *oracle) write(t *testing.T, n *node.Node, keys ...string) {
	req := &pb.TxnRequest{}
	for _, key := range keys {
		req.Success = append(req.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(key)}}})
	}
	resp, err := n.KV().Txn(auth.AsNode(t.Context()), req)
	if err != nil {
		t.Error(err)
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.last = max(o.last, resp.Header.Revision); o.writes == nil {
		o.writes = map[string][]int64{}
	}
	for _, key := range keys {
		o.writes[key] = append(o.writes[key], resp.Header.Revision)
	}
}

// at returns the keys at a revision. 0 means the newest one, which it also returns.
func (o *oracle) at(at int64) (keys map[string]int64, last int64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	keys = map[string]int64{}
	for key, revisions := range o.writes {
		for _, rev := range revisions {
			if rev <= at || at == 0 {
				keys[key] = max(keys[key], rev)
			}
		}
	}
	return keys, o.last
}

// check fails unless the file has the keys of one revision that is at least least, and makes clients list again.
func (o *oracle) check(t *testing.T, s salvaged, least int64) {
	t.Helper()
	if s.Rewound == nil {
		t.Fatalf("not rewound: %+v", s.Survey)
	}
	want, last := o.at(int64(s.Rewound.Revision))
	if !maps.Equal(s.keys, want) || int64(s.Rewound.Revision) < least || int64(s.content.Finished) <= last {
		t.Errorf("%+v, want revision %d or later; compacted at %d\n got %v\nwant %v", s.Rewound, least, s.content.Finished, s.keys, want)
	}
}

// TestRewindModel compares salvaged images with the history of random transactions. The keys from k6 on are idle.
func TestRewindModel(t *testing.T) {
	for seed := range longtest.Seeds(uint64(2)) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { rewindModel(t, seed) })
		})
	}
}

func rewindModel(t *testing.T, seed uint64) {
	rng, o := rand.New(rand.NewPCG(seed, 0)), &oracle{}
	c := start(t, []int{3, 7}[seed%2], func(cfg *node.Config) {
		cfg.TxnStep = func(string, ids.Attempt) { time.Sleep(10 * time.Millisecond) } // so that images catch every step
	})
	ctx, stop := context.WithCancel(t.Context())
	var writers sync.WaitGroup
	for w := range 3 {
		rng := rand.New(rand.NewPCG(seed, uint64(w+1)))
		writers.Go(func() {
			for ctx.Err() == nil {
				var keys []string
				for _, k := range rng.Perm(6)[:1+rng.IntN(3)] {
					keys = append(keys, fmt.Sprintf("k%d/%d", k, rng.IntN(9)))
				}
				o.write(t, c.nodes[w], keys...)
				time.Sleep(time.Duration(rng.IntN(100)) * time.Millisecond)
			}
		})
	}
	time.Sleep(time.Second)
	_, early := o.at(0)
	time.Sleep(2 * time.Second)
	staggered, together := newImages(), newImages()
	for _, i := range rng.Perm(len(c.nodes)) {
		time.Sleep(time.Duration(rng.IntN(500)) * time.Millisecond)
		staggered.take(t, c, i)
	}
	acknowledged, _ := o.at(0)
	together.take(t, c, rng.Perm(len(c.nodes))...)
	stop()
	writers.Wait()
	c.close()

	staggered.Rewind = RewindAlways
	o.check(t, staggered.salvage(t), early)
	s := together.salvage(t)
	for key, rev := range acknowledged {
		if s.keys[key] < rev || s.Mixed != "" {
			t.Fatalf("images of one moment have %s at %d, want %d: %+v", key, s.keys[key], rev, s.Survey)
		}
	}
}

// A transaction is applied in its anchor's range, and only prepared in the other. Later writes pass it in all ranges.
func TestRewindStopsBelowLocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o, m, resolve := &oracle{}, newImages(), make(chan struct{})
		c := start(t, 1, func(cfg *node.Config) {
			cfg.TxnStep = func(point string, _ ids.Attempt) {
				if point == txn.PointCommitted {
					<-resolve
				}
			}
		})
		var committing sync.WaitGroup
		committing.Go(func() { o.write(t, c.nodes[0], "k1", "k4") })
		time.Sleep(100 * time.Millisecond)
		for _, key := range []string{"k2", "k5", "k8", "k0"} {
			o.write(t, c.nodes[0], key)
		}
		m.take(t, c, 0)
		close(resolve)
		committing.Wait()
		c.close()
		m.Rewind = RewindAlways
		o.check(t, m.salvage(t), 1)
	})
}

// staggerThree takes images of two nodes, calls between, writes, and takes an image of the third. The keys from k6 on are idle.
func staggerThree(t *testing.T, between func(*cluster, *oracle)) (m *images, o *oracle, early int64) {
	c, m, o := start(t, 3), newImages(), &oracle{}
	defer c.close()
	o.write(t, c.nodes[0], "k1", "k4")
	o.write(t, c.nodes[0], "k2")
	time.Sleep(2 * time.Second)
	m.take(t, c, 0, 1)
	_, early = o.at(0)
	between(c, o)
	for range 3 {
		o.write(t, c.nodes[0], "k1", "k4")
		time.Sleep(time.Second)
	}
	m.take(t, c, 2)
	return m, o, early
}

// The two older directories form a quorum, and claim revisions whose writes they lack. They take no write.
func TestRewindAfterNodesRan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, o, early := staggerThree(t, func(*cluster, *oracle) {})
		c := startOn(t, m.FS.(*vfs.MemFS), 2, 3)
		time.Sleep(5 * time.Second)
		c.close()
		s := m.salvage(t)
		if o.check(t, s, early); len(s.Rewound.Caveats) > 0 {
			t.Errorf("%+v", s.Rewound)
		}
	})
}

// Nodes have run on images without marks, so nothing shows which of their claims date from before the restore.
func TestRewindIgnoresUndatedClaims(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, _, _ := staggerThree(t, func(*cluster, *oracle) {})
		m.editEngine(t, func(dir string, e *storage.Engine) {
			must(t, errors.Join(m.removeClaimsOf(dir, 1), identity.Reset(identity.Engine{Values: e, Progress: &e.Progress})))
		})
		c := startOn(t, m.FS.(*vfs.MemFS), 2, 3)
		time.Sleep(3 * time.Second)
		c.close()
		for _, dir := range m.Dirs { // like a catalog of 0.4.0, a missing one does not show that disks were checked
			must(t, m.FS.RemoveAll(dir+"/placement"))
		}
		m.Rewind, m.Partial, m.WithoutAuth = RewindAlways, true, true
		if r := m.salvage(t).Rewound; r.Revision == r.Newest || !slices.Contains(r.Caveats, caveatRan) {
			t.Errorf("%+v", r)
		}
	})
}

func TestOldMinorityIsNotRewound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, m, o := start(t, 3), newImages(), &oracle{}
		m.take(t, c, 0)
		o.write(t, c.nodes[0], "k1", "k4")
		time.Sleep(time.Second)
		o.write(t, c.nodes[0], "k1")
		m.take(t, c, 1, 2)
		c.close()
		if s := m.salvage(t); s.Rewound != nil || s.keys["k1"] != o.last {
			t.Errorf("%+v; keys: %v", s.Survey, s.keys)
		}
	})
}

// removeClaimsOf removes the claims that one start has recorded in an engine's directory.
func (m *images) removeClaimsOf(dir string, incarnation int) error {
	first := fmt.Sprintf("%s/CLAIMS-%d", dir, incarnation)
	return errors.Join(m.FS.Remove(first), m.FS.RemoveAll(first+".2"))
}

// editEngine changes the data engine of each image.
func (m *images) editEngine(t *testing.T, edit func(dir string, e *storage.Engine)) {
	for _, dir := range m.Dirs {
		e, err := storage.Open(storage.Config{FS: m.FS, Dir: dir + "/data", CacheBytes: 1 << 20})
		must(t, err)
		edit(dir+"/data", e)
		must(t, e.Close())
	}
}

// Directories of 0.4.0 have no recorded claims and no marks.
func TestRewindWithoutRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, o, early := staggerThree(t, func(c *cluster, _ *oracle) { addRoot(t, c.nodes[0].Auth()) })
		m.editEngine(t, func(dir string, e *storage.Engine) {
			must(t, errors.Join(m.removeClaimsOf(dir, 1), node.Unpair(e)))
		})
		s := m.salvage(t)
		o.check(t, s, early-1) // the last write may not be applied on disk
		if !slices.Equal(s.Rewound.Caveats, []string{caveatInferred}) || len(s.content.Auth.Users) != 1 {
			t.Errorf("%+v; users: %v", s.Rewound, s.content.Auth.Users)
		}
	})
}

func TestRewindDropsReusedRevision(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, m, o := start(t, 1), newImages(), &oracle{}
		for range 5 {
			o.write(t, c.nodes[0], "k1")
		}
		time.Sleep(2 * time.Second)
		c.close()
		m.take(t, c, 0)
		m.editEngine(t, func(_ string, e *storage.Engine) {
			s, _, err := e.Range(ids.FirstUserRange)
			must(t, err)
			b, index, rev := e.NewBatch(), s.Last+1, ids.Revision(o.last)
			defer b.Close()
			data := logentry.Header{Kind: logentry.Writes, First: rev, Last: rev}.Append(nil)
			b.Append(ids.FirstUserRange, []*raftpb.Entry{{Term: s.HardState.Term, Index: &index, Data: data}}, s.Last)
			s.HardState.Commit = &index
			b.SetHardState(ids.FirstUserRange, s.HardState)
			must(t, b.Commit(true))
		})
		s := m.salvage(t)
		if o.check(t, s, o.last-1); !strings.Contains(s.Mixed, "goes back") {
			t.Errorf("%+v", s.Survey)
		}
	})
}

// apart starts three nodes with one replica per range. It returns the node of k4, and a key on another node.
func apart(t *testing.T) (c *cluster, holder int, elsewhere string) {
	c = start(t, 3, func(cfg *node.Config) { cfg.Replicas = 1 })
	nodeOf := func(key []byte) int {
		d, err := c.nodes[0].RangeOf(t.Context(), key)
		must(t, err)
		return slices.IndexFunc(c.nodes, func(n *node.Node) bool { return n.ID() == d.Replicas[0].Node })
	}
	holder = nodeOf([]byte("k4"))
	if nodeOf([]byte("k1")) == holder {
		t.Fatal("k1 and k4 are on one node")
	}
	return c, holder, "k1"
}

// A range on an idle node is written to only after its image. No log shows that, and the transaction leaves no record.
func TestRewindSplitTransaction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, first, key := apart(t)
		m, o := newImages(), &oracle{}
		o.write(t, c.nodes[0], key, "k4")
		o.write(t, c.nodes[0], key)
		time.Sleep(2 * time.Second)
		m.take(t, c, first)
		o.write(t, c.nodes[0], key, "k4")
		time.Sleep(2 * time.Second)
		m.take(t, c, (first+1)%3, (first+2)%3)
		c.close()
		o.check(t, m.salvage(t), o.last-1)
	})
}

func TestRewindPastCompaction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, first, key := apart(t)
		m, o := newImages(), &oracle{}
		o.write(t, c.nodes[0], key, "k4")
		time.Sleep(2 * time.Second)
		m.take(t, c, first)
		o.write(t, c.nodes[0], key, "k4")
		_, err := c.nodes[0].KV().Compact(auth.AsNode(t.Context()), &pb.CompactionRequest{Revision: o.last, Physical: true})
		must(t, err)
		c.close()
		m.take(t, c, (first+1)%3, (first+2)%3)
		m.Rewind = RewindAlways
		if _, _, err := save(m.Options); !errors.Is(err, ErrCompacted) || !strings.Contains(err.Error(), "--rewind=false") {
			t.Errorf("got %v", err)
		}
		m.Rewind = RewindNever
		if s := m.salvage(t); s.keys[key] != o.last {
			t.Errorf("keys: %v", s.keys)
		}
	})
}

func TestRewindRecreatesLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, m, ctx := start(t, 3), newImages(), auth.AsNode(t.Context())
		_, err := c.nodes[0].Lease().LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: 7, TTL: 900})
		must(t, err)
		for _, key := range []string{"k1", "k4"} {
			_, err = c.nodes[0].KV().Put(ctx, &pb.PutRequest{Key: []byte(key), Lease: 7})
			must(t, err)
		}
		time.Sleep(2 * time.Second)
		m.take(t, c, 0, 1)
		_, err = c.nodes[0].Lease().LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: 7})
		must(t, err)
		time.Sleep(time.Second)
		m.take(t, c, 2)
		c.close()
		must(t, m.removeClaimsOf("/n3/data", 1)) // so nothing proves that the idle range is complete up to the revocation
		s := m.salvage(t)
		if l := s.content.Leases; len(s.keys) != 2 || len(l) != 1 || l[0].TTL != 900 || !slices.Equal(s.Rewound.Recreated, []int64{7}) {
			t.Errorf("%+v; keys: %v; leases: %v", s.Rewound, s.keys, l)
		}
	})
}

package salvage

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/peer/identity"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
	"github.com/pontoon-kv/pontoon/txn"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// story is the past of a cluster, and the directories that are left of it.
type story struct {
	*images
	t     *testing.T
	rng   *rand.Rand
	keys  []string   // acknowledged, each written once
	sides [][]string // the directories of each side, if the history has forked
	kept  [][]string // keys that only that side has
	// restored is set by the stories that record changes of any kind, instead of keys.
	restored *restoreStory
}

// write puts a few new keys into random ranges, and sometimes compacts.
func (s *story) write(n *node.Node) (keys []string) {
	o := &oracle{}
	for range 1 + s.rng.IntN(4) {
		var txn []string
		for range 1 + s.rng.IntN(2) {
			key := fmt.Sprintf("k%d/%d", s.rng.IntN(9), len(s.keys))
			s.keys, txn = append(s.keys, key), append(txn, key)
		}
		o.write(s.t, n, txn...)
		keys = append(keys, txn...)
	}
	if s.rng.IntN(3) == 0 { // fails while any range lacks quorum
		_, _ = n.KV().Compact(auth.AsNode(s.t.Context()), &pb.CompactionRequest{Revision: o.last})
	}
	time.Sleep(2 * time.Second)
	return keys
}

func (s *story) side(keys []string, nodes ...int) {
	var dirs []string
	for _, i := range nodes {
		dirs = append(dirs, dirOf(i))
	}
	s.sides, s.kept = append(s.sides, dirs), append(s.kept, keys)
}

// restoreMajority leaves old copies of n1 and n2, and an n3 with later writes.
func (s *story) restoreMajority() (later []string) {
	c := start(s.t, 3)
	s.write(c.nodes[0])
	s.take(s.t, c, 0, 1)
	for range s.rng.IntN(3) { // the copies will repeat the numbers of these starts
		c.close()
		c = startOn(s.t, c.disk, 3, 3)
	}
	later = s.write(c.nodes[0])
	s.take(s.t, c, 2)
	c.close()
	return later
}

// isolateFirst cuts n1 off from the others.
func (s *story) isolateFirst(count int) *cluster {
	c := start(s.t, count, func(cfg *node.Config) { cfg.Replicas = count })
	s.write(c.nodes[0])
	c.net.Isolate(c.nodes[0].ID())
	time.Sleep(8 * time.Second)
	return c
}

// end takes the directories of all nodes, after a power failure or a shutdown.
func (s *story) end(c *cluster) {
	if s.rng.IntN(2) == 0 {
		c.disk = c.crash()
	} else {
		c.close()
	}
	s.take(s.t, c, s.rng.Perm(len(c.nodes))...)
}

var stories = map[string]func(*story){
	"only the old copies change": func(s *story) { s.restore(s.anyRestore(nil, s.anyChanges())) },
	"only the original changes":  func(s *story) { s.restore(s.anyRestore(s.anyChanges(), nil)) },
	"both sides change":          func(s *story) { s.restore(s.anyRestore(s.anyChanges(), s.anyChanges())) },
	"neither side changes":       func(s *story) { s.restore(s.anyRestore(nil, nil)) },
	"an old majority takes writes": func(s *story) {
		s.side(s.restoreMajority(), 2)
		c := startOn(s.t, s.FS.(*vfs.MemFS), 2, 3)
		s.side(s.write(c.nodes[0]), 0, 1)
		c.close()
	},
	"an old majority only runs": func(s *story) {
		s.restoreMajority()
		c := startOn(s.t, s.FS.(*vfs.MemFS), 2, 3)
		time.Sleep(3 * time.Second)
		c.close()
	},
	"an old majority never runs": func(s *story) { s.restoreMajority() },
	"a recovery splits the cluster": func(s *story) {
		c := s.isolateFirst(3 + 2*s.rng.IntN(2))
		c.recoverFirst(s.t)
		var recovered []string
		if s.rng.IntN(3) > 0 {
			recovered = s.write(c.nodes[0])
		}
		s.side(recovered, 0)
		s.side(s.write(c.nodes[1]), []int{1, 2, 3, 4}[:len(c.nodes)-1]...)
		c.close()
		s.take(s.t, c, s.rng.Perm(len(c.nodes))...)
	},
	"both sides are recovered": func(s *story) {
		c := s.isolateFirst(3)
		must(s.t, c.nodes[2].Close())
		time.Sleep(8 * time.Second)
		c.recoverFirst(s.t)
		(&cluster{nodes: c.nodes[1:]}).recoverFirst(s.t)
		s.side(s.write(c.nodes[0]), 0)
		s.side(nil, 1)
		c.close()
		s.take(s.t, c, 0, 1)
	},
	"images of busy nodes only run": func(s *story) {
		c := start(s.t, 3)
		for _, from := range c.nodes {
			for _, to := range c.nodes {
				c.net.SetDelay(from.ID(), to.ID(), 2*time.Millisecond, 10*time.Millisecond)
			}
		}
		var writers sync.WaitGroup
		for _, keys := range [][]string{{"k1"}, {"k4"}, {"k7"}, {"k2", "k5"}} {
			writers.Go(func() {
				for end := time.Now().Add(3 * time.Second); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
					new(oracle).write(s.t, c.nodes[0], keys...)
				}
			})
		}
		apart := []int{150, 1000}[s.rng.IntN(2)] // only close images accept each other
		for _, i := range s.rng.Perm(3) {
			time.Sleep(time.Duration(s.rng.IntN(apart)) * time.Millisecond)
			s.take(s.t, c, i)
		}
		writers.Wait()
		c.close()
		c = launch(s.t, s.FS.(*vfs.MemFS), 0, 2, 3)
		time.Sleep(8 * time.Second)
		c.close()
	},
	"an old majority of five nodes takes a write": func(s *story) {
		everywhere := func(cfg *node.Config) { cfg.Replicas = 5 }
		c := start(s.t, 5, everywhere)
		s.write(c.nodes[0])
		must(s.t, c.nodes[2].Close()) // it will accept the old copies
		time.Sleep(8 * time.Second)
		s.take(s.t, c, 0, 1, 2)
		s.side(s.write(c.nodes[0]), 3, 4)
		s.take(s.t, c, 3, 4)
		c.close()
		c = startOn(s.t, s.FS.(*vfs.MemFS), 3, 5, everywhere)
		s.side(s.write(c.nodes[0]), 0, 1, 2)
		c.close()
	},
	"the lost nodes of a recovery stay idle": func(s *story) {
		c := s.isolateFirst(3)
		c.recoverFirst(s.t)
		s.write(c.nodes[0])
		s.end(c)
	},
	"a deposed leader has uncommitted writes": func(s *story) {
		c := start(s.t, 3)
		s.write(c.nodes[0])
		d, err := c.nodes[0].RangeOf(s.t.Context(), []byte("k1"))
		must(s.t, err)
		for _, n := range c.nodes {
			n.Transfer(d.ID, c.nodes[0].ID())
		}
		time.Sleep(2 * time.Second)
		for _, n := range c.nodes[1:] {
			c.net.MuteRange(c.nodes[0].ID(), n.ID(), d.ID)
		}
		go c.nodes[0].KV().Put(auth.AsNode(s.t.Context()), &pb.PutRequest{Key: []byte("k1")})
		time.Sleep(100 * time.Millisecond)
		c.net.Isolate(c.nodes[0].ID())
		time.Sleep(10 * time.Second)
		new(oracle).write(s.t, c.nodes[1], "k2")
		s.write(c.nodes[1])
		s.end(c)
	},
	"nodes stop at different times": func(s *story) {
		c := start(s.t, 5)
		s.write(c.nodes[0])
		must(s.t, c.nodes[1+s.rng.IntN(4)].Close())
		time.Sleep(8 * time.Second)
		s.write(c.nodes[0])
		s.end(c)
	},
}

// TestForkModel: salvage refuses forks and nothing else, and its file has every acknowledged write unless it says otherwise.
func TestForkModel(t *testing.T) {
	for name, tell := range stories {
		for seed := range longtest.Seeds(uint64(longtest.Pick(1, 12))) {
			t.Run(fmt.Sprint(name, "/seed ", seed), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					s := &story{images: newImages(), t: t, rng: rand.New(rand.NewPCG(seed, uint64(len(name))))}
					tell(s)
					switch {
					case s.restored != nil:
						s.checkRestored()
					case s.sides == nil:
						s.checkAccepted()
					default:
						s.checkRefused()
					}
				})
			})
		}
	}
}

func (s *story) checkAccepted() {
	got := s.salvage(s.t)
	for _, key := range s.keys {
		if got.keys[key] == 0 && !admitsLoss(got.Survey, key) {
			s.t.Errorf("%s is missing without a warning: %+v", key, got.Survey)
		}
	}
	if slices.ContainsFunc(got.Caveats, func(c string) bool { return strings.Contains(c, "forked") }) {
		s.t.Errorf("a directory was left out without a fork: %q", got.Caveats)
	}
	if len(got.InDoubt) > 0 {
		s.t.Errorf("salvage would ask about %v", got.InDoubt)
	}
}

func admitsLoss(s *Survey, key string) bool {
	return s.Rewound != nil || len(s.Caveats) > 0 || slices.ContainsFunc(s.Ranges, func(r Range) bool {
		return r.Span.Contains(ids.UserKey([]byte(key))) && !r.Whole()
	})
}

var sideInError = regexp.MustCompile(`(?:either|or) (/[^(]*) \(`)

// sidesIn returns the directories of each side that a refusal names.
func sidesIn(err error) (named [][]string) {
	for _, m := range sideInError.FindAllStringSubmatch(err.Error(), -1) {
		named = append(named, slices.Sorted(strings.FieldsSeq(m[1])))
	}
	return named
}

func (s *story) checkRefused() {
	s.Rewind = Rewind(s.rng.IntN(3))
	_, _, err := save(s.Options)
	if !errors.Is(err, errForked) {
		s.t.Fatalf("a fork was not refused: %v", err)
	}
	named := sidesIn(err)
	for i, dirs := range s.sides {
		if len(named) != len(s.sides) || !slices.ContainsFunc(named, func(n []string) bool { return slices.Equal(n, dirs) }) {
			s.t.Fatalf("expected the sides %v in: %v", s.sides, err)
		}
		s.Dirs, s.Rewind = dirs, RewindIfNeeded
		got := s.salvage(s.t)
		for _, key := range s.keys {
			if other := slices.Contains(s.kept[1-i], key); (got.keys[key] == 0) != other {
				s.t.Errorf("side %v: %s is at revision %d, and belongs to the other side: %v", dirs, key, got.keys[key], other)
			}
		}
	}
}

// Both sides restart from one state, so they use the same revisions.
func TestForkWithSameLastWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, m := start(t, 3), newImages()
		c.put(t, "k1", "")
		time.Sleep(2 * time.Second)
		c.close()
		m.take(t, c, 0, 1)
		run := func(disk *vfs.MemFS, nodes int, value string) int64 {
			c = startOn(t, disk, nodes, 3)
			defer c.close()
			defer time.Sleep(2 * time.Second)
			c.put(t, "k1", value)
			return c.put(t, "k2", "")
		}
		first := run(c.disk, 3, "one side")
		m.take(t, c, 2)
		if second := run(m.FS.(*vfs.MemFS), 2, "the other side"); first != second {
			t.Fatalf("the last writes have the revisions %d and %d", first, second)
		}
		if _, _, err := save(m.Options); !errors.Is(err, errForked) {
			t.Errorf("a fork was not refused: %v", err)
		}
	})
}

// Each side writes a range that is idle on the other, whose followers have no claim for it. The original nodes have
// restarted more often than the copies, so their marks do not show that the copies have run. Only the logs do.
func TestForkInDifferentRanges(t *testing.T) {
	for _, tc := range []struct {
		writes int // the copies have the shorter log, or the longer one with older terms
		marks  bool
	}{{1, true}, {20, true}, {1, false}, {20, false}} {
		synctest.Test(t, func(t *testing.T) {
			s := &story{images: newImages(), t: t, rng: rand.New(rand.NewPCG(1, 1))}
			c := start(t, 3)
			s.write(c.nodes[0])
			s.take(t, c, 0, 1)
			c.put(t, "k1", "")
			for range 4 {
				c.close()
				c = startOn(t, c.disk, 3, 3)
				time.Sleep(3 * time.Second)
			}
			c.close()
			s.take(t, c, 2)
			s.side([]string{"k1"}, 2)

			c = startOn(t, s.FS.(*vfs.MemFS), 2, 3)
			for range tc.writes {
				c.put(t, "k7", "")
			}
			time.Sleep(2 * time.Second)
			c.close()
			s.side([]string{"k7"}, 0, 1)
			s.keys = append(s.keys, "k1", "k7")
			s.removeClaims(t)
			if !tc.marks {
				s.removeMarks(t)
			}
			s.checkRefused()
		})
	}
}

// Old disks resolve a committed transaction that a later image still has locked, although its log is longer.
func TestResolvedTransactionIsNoFork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		resolve := make(chan struct{})
		c, m := start(t, 3, func(cfg *node.Config) {
			cfg.TxnStep = func(point string, _ ids.Attempt) {
				if point == txn.PointCommitted {
					<-resolve
				}
			}
		}), newImages()
		time.Sleep(2 * time.Second)
		var committing sync.WaitGroup
		committing.Go(func() { new(oracle).write(t, c.nodes[0], "k1", "k4") })
		time.Sleep(100 * time.Millisecond)
		m.take(t, c, 0, 1)
		for range 20 {
			c.put(t, "k2", "")
			c.put(t, "k5", "")
		}
		time.Sleep(600 * time.Millisecond) // until the third node has stored the marks of the others
		m.take(t, c, 2)
		close(resolve)
		committing.Wait()
		c.close()

		c = startOn(t, m.FS.(*vfs.MemFS), 2, 3)
		time.Sleep(15 * time.Second)
		c.close()
		s := m.salvage(t)
		if s.keys["k1"] != s.keys["k4"] {
			t.Errorf("the transaction is torn: %v", s.keys)
		}
		if s.keys["k5"] == 0 && s.Rewound == nil {
			t.Errorf("the later writes are missing, and no rewind is reported: %+v", s.Survey)
		}
		m.removeMarks(t) // as if the images were too close for them
		if s := m.salvage(t); s.keys["k5"] == 0 && len(s.Caveats) == 0 {
			t.Errorf("the later writes are missing without a warning: %+v", s.Survey)
		}
	})
}

func (m *images) removeMarks(t *testing.T) {
	m.editEngine(t, func(_ string, e *storage.Engine) {
		must(t, identity.Reset(identity.Engine{Values: e, Progress: &e.Progress}))
	})
}

func (m *images) removeClaims(t *testing.T) {
	for _, dir := range m.Dirs {
		names, err := m.FS.List(dir + "/data")
		must(t, err)
		for _, name := range names {
			if strings.HasPrefix(name, "CLAIMS-") {
				must(t, m.FS.Remove(dir+"/data/"+name))
			}
		}
	}
}

// A recovery has given up a write. The directories of its own side cannot show which, but they show the recovery.
func TestRecoveredClusterMayLackWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &story{images: newImages(), t: t, rng: rand.New(rand.NewPCG(1, 1))}
		c := s.isolateFirst(3)
		s.write(c.nodes[1])
		c.recoverFirst(t)
		c.close()
		s.take(t, c, 0)
		s.checkAccepted()
	})
}

// The last write that the lost nodes have was deleted before the recovery, which has compacted it.
func TestDeletedKeyOfLostNodeIsNoFork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, m := start(t, 3), newImages()
		c.put(t, "k1", "")
		time.Sleep(2 * time.Second)
		must(t, c.nodes[2].Close())
		time.Sleep(8 * time.Second)
		_, err := c.nodes[0].KV().DeleteRange(auth.AsNode(t.Context()), &pb.DeleteRangeRequest{Key: []byte("k1")})
		must(t, err)
		c.put(t, "k2", "")
		time.Sleep(2 * time.Second)
		must(t, c.nodes[1].Close())
		time.Sleep(8 * time.Second)
		c.recoverFirst(t)
		time.Sleep(time.Minute)
		c.close()
		m.take(t, c, 0, 2)
		if s := m.salvage(t); len(s.keys) != 1 {
			t.Errorf("keys: %v", s.keys)
		}
	})
}

// Without a rewind, the newer terms of an old majority win over the committed writes of the third node.
func TestDroppedWriteIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, _, _ := staggerThree(t, func(*cluster, *oracle) {})
		c := startOn(t, m.FS.(*vfs.MemFS), 2, 3)
		time.Sleep(5 * time.Second)
		c.close()
		m.Rewind = RewindNever
		if s := m.salvage(t); len(s.Caveats) != 1 || !strings.HasPrefix(s.Caveats[0], dirOf(2)) {
			t.Errorf("%+v", s.Survey)
		}
	})
}

// After a fork, n3 refuses n1, which costs the quorum. The operator stops n3 and plans a recovery.
func TestRecoveryPlanNamesOtherHistory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &story{images: newImages(), t: t, rng: rand.New(rand.NewPCG(1, 1))}
		s.restoreMajority()
		disk := s.FS.(*vfs.MemFS)
		diverged := func(c *cluster) []*pontoonpb.RecoveryNode {
			defer c.close()
			time.Sleep(10 * time.Second)
			plan, err := c.nodes[len(c.nodes)-1].Recovery().RecoveryPlan(t.Context(), &pontoonpb.RecoveryRequest{})
			if err != nil || len(plan.Lost) == 0 {
				t.Fatalf("plan %v, error %v", plan, err)
			}
			return plan.Diverged
		}
		if got := diverged(launch(t, disk, 2, 3, 3)); len(got) > 0 {
			t.Errorf("before the nodes have met: %v", got)
		}
		c := launch(t, disk, 0, 3, 3)
		time.Sleep(10 * time.Second)
		c.close()
		if got := diverged(launch(t, disk, 0, 2, 3)); len(got) != 1 || got[0].Name != "n3" {
			t.Errorf("after the refusal: %v", got)
		}
	})
}

package salvage

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/cluster/recovery"
	"github.com/pontoon-kv/pontoon/cluster/recovery/claimfile"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
	"github.com/pontoon-kv/pontoon/txn"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// threeRounds is how long a small node takes for three rounds of claims.
const threeRounds = 3 * 300 * time.Millisecond

// startLed starts a cluster whose first node leads all ranges, so that the others learn only what it tells them.
func startLed(t *testing.T, count int, configure ...func(*node.Config)) *cluster {
	c := start(t, count, configure...)
	must(t, c.nodes[0].PutSetting(t.Context(), "balance", []byte(`{"paused": {"leaders": true, "hot": true, "merge": true}}`)))
	time.Sleep(2 * time.Second)
	directory, err := c.nodes[0].Directory(t.Context())
	must(t, err)
	for _, d := range directory {
		for _, n := range c.nodes {
			n.Transfer(d.ID, c.nodes[0].ID())
		}
	}
	time.Sleep(2 * time.Second)
	return c
}

// mute makes the last node's replica of a range lag from now on.
func (c *cluster) mute(id ids.RangeID) {
	last := len(c.nodes) - 1
	for _, n := range c.nodes[:last] {
		c.net.MuteRange(n.ID(), c.nodes[last].ID(), id)
	}
}

func (c *cluster) rangeOf(t *testing.T, key string) ids.RangeID {
	d, err := c.nodes[0].RangeOf(t.Context(), []byte(key))
	must(t, err)
	return d.ID
}

// lastLeft ends a cluster in a power failure, which only the last node's disk survives.
func (c *cluster) lastLeft() *images {
	return &images{Options{FS: c.crash(), Dirs: []string{dirOf(len(c.nodes) - 1)}}}
}

// checkNothingLost fails unless the file has all writes. A minority cannot know that, so the file must still skip ahead.
func (o *oracle) checkNothingLost(t *testing.T, m *images) {
	t.Helper()
	s := m.salvage(t)
	if want, last := o.at(0); s.Rewound != nil || !maps.Equal(s.keys, want) || int64(s.content.Finished) <= last {
		t.Errorf("%+v\n got %v\nwant %v", s.Rewound, s.keys, want)
	}
}

// The survivor has one half of a transaction, as its anchor or as a participant.
func TestLaggingRangeTearsNothing(t *testing.T) {
	for _, lagging := range []string{"k1", "k4"} {
		synctest.Test(t, func(t *testing.T) {
			c, o := startLed(t, 3), &oracle{}
			o.write(t, c.nodes[0], "k1", "k4")
			time.Sleep(threeRounds)
			id := c.rangeOf(t, lagging)
			c.mute(id)
			o.write(t, c.nodes[0], "k7") // no claim of the lagging range need cover it
			complete := o.last
			o.write(t, c.nodes[0], "k1", "k4")
			o.write(t, c.nodes[0], "k8")
			time.Sleep(threeRounds)
			m := c.lastLeft()

			var drop *DropError
			if _, _, err := save(m.Options); !errors.As(err, &drop) {
				t.Fatalf("got %v", err)
			}
			if int64(drop.Revision) != complete || int64(drop.Newest) != o.last || drop.Dropped != 2 || drop.Range != id {
				t.Errorf("%+v: %v", drop.Rewound, drop)
			}
			m.Rewind = RewindAlways
			o.check(t, m.salvage(t), complete)
			m.Rewind = RewindNever
			if s := m.salvage(t); s.keys["k1"] == s.keys["k4"] || s.keys["k8"] == 0 {
				t.Errorf("the newest writes are %v", s.keys)
			}

			core, logs := observer.New(zap.WarnLevel)
			member := memberOptions(dirOf(2), "/scratch", zap.New(core), nil)
			m.Rewind = member.Rewind
			s := m.salvage(t)
			o.check(t, s, complete)
			must(t, member.Confirm(s.Survey))
			if logs.FilterField(zap.Int("dropped-writes", 2)).Len() != 1 {
				t.Errorf("logged %v", logs.All())
			}
		})
	}
}

// The last write is the transaction, so only the marks show that it is not whole.
func TestLastRevisionIsTorn(t *testing.T) {
	for _, lagging := range []string{"k1", "k4"} {
		synctest.Test(t, func(t *testing.T) {
			c, o := startLed(t, 3), &oracle{}
			c.mute(c.rangeOf(t, lagging))
			o.write(t, c.nodes[0], "k1", "k4")
			time.Sleep(10 * time.Millisecond)
			m := c.lastLeft() // the transaction is only in a log tail
			m.Rewind = RewindToConsistent
			o.check(t, m.salvage(t), o.last-1)
		})
	}
}

// A transaction within one range may be torn once that has split, because the halves can survive on different nodes.
func TestSplitMarksEarlierWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, o := startLed(t, 1), &oracle{}
		o.write(t, c.nodes[0], "k1", "k2")
		_, err := c.nodes[0].Admin().RangeSplit(auth.AsNode(t.Context()), &pontoonpb.RangeSplitRequest{Key: []byte("k2")})
		must(t, err)
		c.close()
		m := newImages()
		m.take(t, c, 0)
		m.editEngine(t, func(_ string, e *storage.Engine) {
			replicas, err := recovery.Scan(1, e)
			must(t, err)
			for _, r := range ofUserKeys(replicas) {
				half := r.Desc.Span.Overlaps(ids.UserSpan([]byte("k1"), []byte("k3")))
				if marked := int64(r.Mark) == o.last; marked != half {
					t.Errorf("%v has the mark %d", r.Desc, r.Mark)
				}
			}
		})
	})
}

func TestQuietFollowerLosesNothing(t *testing.T) {
	for phase := range longtest.Pick(3, 16) {
		synctest.Test(t, func(t *testing.T) {
			c, o := startLed(t, 3), &oracle{}
			o.write(t, c.nodes[0], "k7") // idle since before the compaction
			o.write(t, c.nodes[0], "k1")
			compaction := &pb.CompactionRequest{Revision: o.last, Physical: phase == 0} // which is slow
			_, err := c.nodes[0].KV().Compact(auth.AsNode(t.Context()), compaction)
			must(t, err)
			time.Sleep(time.Duration(phase) * 370 * time.Millisecond)
			o.write(t, c.nodes[0], "k1", "k4")
			time.Sleep(threeRounds)
			o.checkNothingLost(t, c.lastLeft())
		})
	}
}

// The follower stops after the round that has asked the leaders, and before the one that would record their responses.
func TestStoppedFollowerLosesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, o := startLed(t, 3), &oracle{}
		o.write(t, c.nodes[0], "k1", "k4")
		time.Sleep(threeRounds/3 + time.Millisecond)
		must(t, c.nodes[2].Close())
		o.checkNothingLost(t, c.lastLeft())
	})
}

func TestBusyFollowerLosesNoPuts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, o := startLed(t, 3), &oracle{}
		o.write(t, c.nodes[0], "k1", "k4")
		time.Sleep(threeRounds)
		for i := range 32 {
			o.write(t, c.nodes[0], fmt.Sprintf("k%d/%d", i%6, i))
		}
		time.Sleep(time.Millisecond)
		o.checkNothingLost(t, c.lastLeft())
	})
}

// One of two members has every committed write, even of a transaction that still holds its locks.
func TestOneOfTwoLosesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o, resolve := &oracle{}, make(chan struct{})
		c := startLed(t, 2, func(cfg *node.Config) {
			cfg.TxnStep = func(point string, _ ids.Attempt) {
				if point == txn.PointCommitted {
					<-resolve
				}
			}
		})
		go o.write(t, c.nodes[0], "k1", "k4")
		time.Sleep(10 * time.Millisecond)
		o.write(t, c.nodes[0], "k7")
		m := newImages()
		m.take(t, c, 1)
		close(resolve)
		time.Sleep(time.Second)
		c.close()
		o.checkNothingLost(t, m)
	})
}

// The survivor has a write that relies on auth, but not the change that has enabled it. It may fail before its claim file
// has that change.
func TestKeysAreNotNewerThanUsers(t *testing.T) {
	for _, failsAfter := range []time.Duration{time.Millisecond, threeRounds} {
		synctest.Test(t, func(t *testing.T) {
			c, o := startLed(t, 3), &oracle{}
			o.write(t, c.nodes[0], "k1")
			public := o.last
			time.Sleep(2 * time.Second)
			c.mute(ids.PlacementRange)
			addRoot(t, c.nodes[0].Auth())
			o.write(t, c.nodes[0], "k1/secret")
			time.Sleep(failsAfter)
			m := c.lastLeft()
			if _, _, err := save(m.Options); err == nil || !strings.Contains(err.Error(), "change to users") {
				t.Errorf("after %v: got %v", failsAfter, err)
			}
			m.Rewind = RewindToConsistent
			s := m.salvage(t)
			if o.check(t, s, public); s.content.Auth.Enabled || s.keys["k1/secret"] > 0 {
				t.Errorf("after %v: auth is enabled: %v; keys: %v", failsAfter, s.content.Auth.Enabled, s.keys)
			}
		})
	}
}

// The survivor has the change to the users too.
func TestRecentRevocationLosesNoPuts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, o := startLed(t, 3), &oracle{}
		o.write(t, c.nodes[0], "k1")
		time.Sleep(threeRounds)
		addRoot(t, c.nodes[0].Auth())
		o.write(t, c.nodes[0], "k1/secret")
		time.Sleep(time.Millisecond)
		o.checkNothingLost(t, c.lastLeft())
	})
}

// Either half of a split may be the only one that survives.
func TestSplitKeepsAuthFence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, o := startLed(t, 1), &oracle{}
		addRoot(t, c.nodes[0].Auth())
		o.write(t, c.nodes[0], "k1", "k2")
		_, err := c.nodes[0].Admin().RangeSplit(auth.AsNode(t.Context()), &pontoonpb.RangeSplitRequest{Key: []byte("k2")})
		must(t, err)
		c.close()
		m := newImages()
		m.take(t, c, 0)
		m.editEngine(t, func(_ string, e *storage.Engine) {
			replicas, err := recovery.Scan(1, e)
			must(t, err)
			for _, r := range ofUserKeys(replicas) {
				if half := r.Desc.Span.Overlaps(ids.UserSpan([]byte("k1"), []byte("k3"))); half && r.AuthFence == 0 {
					t.Errorf("%v has no auth fence", r.Desc)
				}
			}
		})
	})
}

// Only the right range has been written since the revocation, and its log ends with the merge.
func TestMergeKeepsAuthFence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, o := startLed(t, 1), &oracle{}
		ctx, admin := auth.AsNode(t.Context()), c.nodes[0].Admin()
		key := ids.UserKey([]byte("k1/right"))
		_, err := admin.RangeSplit(ctx, &pontoonpb.RangeSplitRequest{Key: ids.EtcdKey(key)})
		must(t, err)
		addRoot(t, c.nodes[0].Auth())
		o.write(t, c.nodes[0], "k1/right")
		time.Sleep(threeRounds)
		directory, err := c.nodes[0].Directory(ctx)
		must(t, err)
		left := directory[slices.IndexFunc(directory, func(d *ids.Descriptor) bool { return bytes.Equal(d.Span.End, key) })]
		_, err = admin.RangeMerge(ctx, &pontoonpb.RangeMergeRequest{RangeId: uint64(left.ID)})
		must(t, err)
		time.Sleep(threeRounds)
		c.close()
		m := newImages()
		m.take(t, c, 0)
		m.editEngine(t, func(_ string, e *storage.Engine) {
			merged, _, err := e.Range(left.ID)
			must(t, err)
			if !merged.Descriptor.Span.Contains(key) || merged.Applied.AuthFence == 0 {
				t.Errorf("%v has the auth fence %d", merged.Descriptor, merged.Applied.AuthFence)
			}
		})
	})
}

// unrelayed is a transport that does not relay around broken links.
type unrelayed struct{ node.PeerTransport }

func (u unrelayed) Handle(m transport.Method, h transport.Handler) {
	if m != transport.MethodRelay && m != transport.MethodRelayBulk {
		u.PeerTransport.Handle(m, h)
	}
}

func withoutRelays(cfg *node.Config) {
	join := cfg.Transport
	cfg.Transport = func(p node.TransportParams) (node.PeerTransport, error) {
		direct, err := join(p)
		return unrelayed{direct}, err
	}
}

// The survivor is cut off from the sequencer, but follows a range that another node leads. With only one range, the log
// brings all the claims that it needs.
func TestFenceComesFromLeaders(t *testing.T) {
	for _, changeLost := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			configure := func(cfg *node.Config) {
				cfg.InitialSplits = nil
				cfg.Clock = clock.NewVirtual(1, time.Hour) // a revocation waits out the promises to an unreachable node
			}
			c, o := startLed(t, 3, configure, withoutRelays), &oracle{}
			c.nodes[0].Transfer(c.rangeOf(t, "k1"), c.nodes[1].ID())
			users, ctx := c.nodes[0].Auth(), auth.AsNode(t.Context())
			addRoot(t, users)
			_, err := users.UserAdd(ctx, &pb.AuthUserAddRequest{Name: "leaver", Password: "secret"})
			must(t, err)
			time.Sleep(time.Second)
			c.net.Cut(c.nodes[0].ID(), c.nodes[2].ID())
			c.net.Cut(c.nodes[2].ID(), c.nodes[0].ID())
			o.write(t, c.nodes[1], "k1")
			public := o.last
			time.Sleep(threeRounds)
			if changeLost {
				_, err = users.UserDelete(ctx, &pb.AuthUserDeleteRequest{Name: "leaver"})
				must(t, err)
			}
			o.write(t, c.nodes[1], "k1/secret")
			time.Sleep(threeRounds)
			m := c.lastLeft()
			if !changeLost {
				o.checkNothingLost(t, m)
				return
			}
			m.Rewind = RewindToConsistent
			s := m.salvage(t)
			if o.check(t, s, public); s.keys["k1/secret"] > 0 {
				t.Errorf("the deleted user can read %v", s.keys)
			}
		})
	}
}

// The survivor has recorded only the fence after a change to the users, as if it had run 0.8.0 until then.
func TestUndatedChangeToUsers(t *testing.T) {
	for _, lags := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			c, o := startLed(t, 3), &oracle{}
			o.write(t, c.nodes[0], "k1")
			if lags {
				c.mute(ids.PlacementRange)
			}
			addRoot(t, c.nodes[0].Auth())
			time.Sleep(threeRounds)
			m := c.lastLeft()
			dir := (&node.Config{DataDir: m.Dirs[0]}).EngineDir()
			files, err := claimfile.Read(m.FS, dir)
			must(t, err)
			files[0].Fences = files[0].Fences[len(files[0].Fences)-1:]
			must(t, files[0].Write(m.FS, dir))
			if lags {
				for _, m.Rewind = range []Rewind{RewindIfNeeded, RewindAlways, RewindToConsistent} {
					if _, _, err := save(m.Options); !errors.Is(err, ErrStaleUsers) {
						t.Errorf("mode %d: got %v", m.Rewind, err)
					}
				}
				m.Rewind = RewindNever
			}
			o.checkNothingLost(t, m)
		})
	}
}

// TestOneRevisionModel lets a range lag at a random moment, and salvages random nodes.
func TestOneRevisionModel(t *testing.T) {
	for seed := range longtest.Seeds(uint64(longtest.Pick(2, 30))) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { oneRevisionModel(t, rand.New(rand.NewPCG(seed, 1))) })
		})
	}
}

func oneRevisionModel(t *testing.T, rng *rand.Rand) {
	const writes = 30
	c, o := startLed(t, 3+rng.IntN(2)), &oracle{}
	lagsFrom, widest := rng.IntN(writes), 1+rng.IntN(3)
	for i := range writes {
		if i == lagsFrom {
			c.mute(c.rangeOf(t, fmt.Sprint("k", rng.IntN(9))))
		}
		var keys []string
		for _, k := range rng.Perm(9)[:1+rng.IntN(widest)] {
			keys = append(keys, fmt.Sprint("k", k))
		}
		o.write(t, c.nodes[0], keys...)
		time.Sleep(time.Duration(rng.IntN(40)) * time.Millisecond)
	}
	m := c.lastLeft()
	if len(c.nodes) > 3 {
		m.Dirs = append(m.Dirs, dirOf(rng.IntN(3)))
	}
	m.Rewind, m.Partial, m.WithoutAuth = RewindToConsistent, true, true
	s := m.salvage(t)
	at := slices.Max(append(slices.Collect(maps.Values(s.keys)), 1))
	want, _ := o.at(at)
	maps.DeleteFunc(want, func(key string, _ int64) bool {
		return slices.ContainsFunc(s.Lost, func(l ids.Span) bool { return l.Contains(ids.UserKey([]byte(key))) })
	})
	if !maps.Equal(s.keys, want) {
		t.Errorf("%+v\n got %v\nwant %v", s.Rewound, s.keys, want)
	}
}

package salvage

import (
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// restoreStory copies all nodes but the last. The original cluster continues, and the last node's directory is what is
// left of it. Then the copies run.
type restoreStory struct {
	nodes, replicas  int
	copiedStopped    bool // the copies are made after a shutdown
	laggard          bool // the second node stops when the copies are made, so only the others are rolled back
	withoutClaims    bool
	original, copies branchStory
}

// branchStory is what happens on one side.
type branchStory struct {
	changes       []string
	prefix        string
	before, after int           // restarts
	linger        time.Duration // after the changes
	crash         bool          // at the end
	random        bool          // the story was drawn, so it may end within a documented limit; see lost
	client        *client
}

func (s *story) anyChanges() []string {
	names := slices.Sorted(maps.Keys(changes))
	s.rng.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
	return names[:1+s.rng.IntN(4)/3]
}

func (s *story) anyRestore(original, copies []string) *restoreStory {
	branch := func(changes []string) branchStory {
		return branchStory{
			changes: changes,
			prefix:  []string{"k1", "k4", "k7"}[s.rng.IntN(3)],
			before:  max(s.rng.IntN(5)-2, 0),
			after:   max(s.rng.IntN(5)-2, 0),
			linger:  []time.Duration{0, 2 * time.Second, 10 * time.Second}[s.rng.IntN(3)],
			crash:   s.rng.IntN(2) == 0,
			random:  true,
		}
	}
	size := [][2]int{{3, 3}, {3, 3}, {5, 5}, {5, 3}}[s.rng.IntN(4)]
	return &restoreStory{
		nodes:         size[0],
		replicas:      size[1],
		copiedStopped: s.rng.IntN(3) == 0,
		laggard:       size[0] == size[1] && s.rng.IntN(4) == 0,
		withoutClaims: s.rng.IntN(4) == 0,
		original:      branch(original),
		copies:        branch(copies),
	}
}

func (s *story) restore(r *restoreStory) {
	s.t.Logf("%+v", *r)
	s.restored = r
	r.original.client = &client{t: s.t, name: "original", lease: 1, prefix: r.original.prefix}
	r.copies.client = &client{t: s.t, name: "copy", lease: 2, prefix: r.copies.prefix}
	configure := func(cfg *node.Config) {
		cfg.Replicas = r.replicas
		cfg.Clock = clock.NewVirtual(1, time.Hour) // enabling auth waits out the promises to a stopped node
	}
	last := r.nodes - 1

	startOriginal := func(disk *vfs.MemFS) *cluster {
		if !r.laggard || len(s.Dirs) == 0 {
			return startOn(s.t, disk, r.nodes, r.nodes, configure, r.original.client.listen)
		}
		return startWithout(s.t, disk, 1, r.nodes, configure, r.original.client.listen)
	}
	c := startOriginal(vfs.NewCrashableMem())
	for _, side := range []*client{r.original.client, r.copies.client} {
		side.node = c.nodes[0]
		side.prepare()
	}
	first := r.original.client
	first.must(first.node.Auth().UserAdd(first.ctx(), &pb.AuthUserAddRequest{Name: "root", Password: "secret"}))
	first.must(first.node.Auth().UserGrantRole(first.ctx(), &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}))
	time.Sleep(2 * time.Second)
	if r.laggard {
		must(s.t, c.nodes[1].Close())
		time.Sleep(8 * time.Second)
	}
	if r.copiedStopped {
		c.close()
	}
	s.take(s.t, c, s.rng.Perm(last)...)
	if r.copiedStopped {
		c = startOriginal(c.disk)
	}
	s.take(s.t, r.original.run(c, startOriginal), last)

	startCopies := func(disk *vfs.MemFS) *cluster {
		return startOn(s.t, disk, last, r.nodes, configure, r.copies.client.listen)
	}
	disk := s.FS.(*vfs.MemFS).CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: s.rng})
	s.FS = r.copies.run(startCopies(disk), startCopies).disk
	s.rng.Shuffle(len(s.Dirs), func(i, j int) { s.Dirs[i], s.Dirs[j] = s.Dirs[j], s.Dirs[i] })
	if r.withoutClaims {
		s.removeClaims(s.t)
	}
}

// startWithout starts all nodes of a cluster but one.
func startWithout(t *testing.T, disk *vfs.MemFS, absent, count int, configure ...func(*node.Config)) *cluster {
	next := 0
	skip := func(cfg *node.Config) {
		if next == absent {
			next++
		}
		member := cfg.InitialCluster[next]
		cfg.Name = member.Name
		cfg.DataDir = dirOf(next)
		cfg.AdvertisePeerURLs[0].Host = member.PeerURLs[0][len("http://"):]
		next++
	}
	return startOn(t, disk, count-1, count, append([]func(*node.Config){skip}, configure...)...)
}

// run makes the side's changes, and returns the stopped cluster.
func (b *branchStory) run(c *cluster, start func(*vfs.MemFS) *cluster) *cluster {
	restart := func(times int) {
		for range times {
			c.close()
			c = start(c.disk)
			time.Sleep(2 * time.Second)
		}
	}
	time.Sleep(2 * time.Second)
	restart(b.before)
	b.client.node = c.nodes[0]
	for _, name := range b.changes {
		changes[name].make(b.client)
	}
	if b.client.name == "original" { // only the last node is left of it, and that need not be in the quorum
		time.Sleep(time.Second)
	}
	time.Sleep(b.linger)
	restart(b.after)
	if !b.crash {
		c.close()
		return c
	}
	killed := c.disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: rand.New(rand.NewPCG(0, 0))})
	c.close()
	return &cluster{disk: killed}
}

// missing returns the side's changes that a file lacks.
func (b *branchStory) missing(s salvaged) []string {
	return slices.DeleteFunc(slices.Clone(b.changes), func(name string) bool { return changes[name].saved(b.client, s) })
}

// lost returns the side's changes that a file lacks, but should have. If the copies stop right after a write across
// ranges, they may not have recorded a claim for it. A rewind then drops their last revisions, and must say so.
func (b *branchStory) lost(s salvaged) []string {
	stoppedAtOnce := b.client.name == "copy" && b.linger == 0 && b.after == 0
	crossedRanges := slices.ContainsFunc(b.changes, func(name string) bool { return changes[name].crossesRanges })
	admitted := s.Rewound != nil && s.Rewound.Revision < s.Rewound.Newest
	if b.random && stoppedAtOnce && crossedRanges && admitted {
		return slices.DeleteFunc(b.missing(s), func(name string) bool { return !changes[name].unversioned })
	}
	return b.missing(s)
}

// checkRestored returns the file of all directories, or nil if they were rightly refused.
func (s *story) checkRestored() *salvaged {
	r := s.restored
	s.Partial, s.WithoutAuth = true, true // the last node may lack ranges
	lastHasAll := r.replicas == r.nodes
	copiesWrote := slices.ContainsFunc(r.copies.changes, func(name string) bool { return name != "grant lease" })
	_, _, err := save(s.Options)
	undatable := r.withoutClaims && !lastHasAll // nothing shows the age of writes to the ranges that the last node lacks
	if (copiesWrote || undatable) && errors.Is(err, errForked) {
		s.checkSides(sidesIn(err), lastHasAll)
		return nil
	}
	got := s.salvage(s.t)
	if missing := r.copies.lost(got); len(missing) > 0 {
		s.t.Errorf("the copies' changes %q are missing: %q, %+v", missing, got.Caveats, got.Rewound)
	}
	for _, name := range r.original.missing(got) {
		// A rewind says so if it drops the last writes, which the last node may have had no time to claim.
		admitted := got.Rewound != nil && (got.Rewound.Revision < got.Rewound.Newest || len(got.Rewound.Caveats) > 0)
		excused := admitted && !copiesWrote && !changes[name].unversioned
		if lastHasAll && !excused {
			s.t.Errorf("the original's change %q is missing: %q, %+v", name, got.Caveats, got.Rewound)
		}
	}
	return &got
}

// checkSides salvages the sides that a refusal has named.
func (s *story) checkSides(named [][]string, lastHasAll bool) {
	r := s.restored
	if len(named) != 2 {
		s.t.Fatalf("expected two sides, got %v", named)
	}
	for _, dirs := range named {
		side := &r.copies
		if slices.Contains(dirs, dirOf(r.nodes-1)) {
			side = &r.original
		}
		s.Dirs = dirs
		s.Rewind = RewindIfNeeded
		if r.withoutClaims && len(dirs) == 1 { // nothing may prove its last writes, and then salvage asks
			_, _, err := save(s.Options)
			if _, wouldDrop := errors.AsType[*DropError](err); wouldDrop {
				s.Rewind = RewindNever
			}
		}
		if missing := side.lost(s.salvage(s.t)); len(missing) > 0 && (lastHasAll || side == &r.copies) {
			s.t.Errorf("the side %v of %v lacks its changes %q", dirs, named, missing)
		}
	}
}

// tellRestore runs one story of three nodes, and returns the result of checkRestored.
func tellRestore(t *testing.T, r restoreStory) (got *salvaged) {
	synctest.Test(t, func(t *testing.T) {
		r.nodes, r.replicas = 3, 3
		r.original.prefix, r.copies.prefix = "k1", "k7"
		s := &story{images: newImages(), t: t, rng: rand.New(rand.NewPCG(1, 1))}
		s.restore(&r)
		got = s.checkRestored()
	})
	return got
}

// The original has only restarted, so the file can have everything.
func TestOnlyCopiesChange(t *testing.T) {
	quick := []string{"put", "delete across ranges", "grant lease", "change password", "create tenant"}
	for _, name := range longtest.Pick(quick, slices.Sorted(maps.Keys(changes))) {
		t.Run(name, func(t *testing.T) {
			r := restoreStory{copiedStopped: true, copies: branchStory{changes: []string{name}, crash: true}}
			if tellRestore(t, r) == nil {
				t.Error("refused, although the copies have everything")
			}
		})
	}
}

// The copies have the newest terms, but the original has the newest users.
func TestOnlyOriginalChanges(t *testing.T) {
	original := branchStory{changes: []string{"put", "change password", "grant lease", "create tenant"}, linger: 10 * time.Second}
	for _, restarts := range []int{0, 2} { // the original's restarts hide those of the copies
		original.after = restarts
		got := tellRestore(t, restoreStory{original: original, copies: branchStory{after: 3}})
		if got.Rewound == nil || got.Rewound.Revision < got.Rewound.Newest || len(got.Rewound.Caveats) > 0 {
			t.Errorf("after %d restarts: %+v", restarts, got.Rewound)
		}
	}
}

// The leases come from one side, so the other's would be lost, whichever side that is.
func TestBothSidesGrantLeases(t *testing.T) {
	grant := branchStory{changes: []string{"grant lease"}}
	r := restoreStory{copiedStopped: true, original: grant, copies: grant}
	got := tellRestore(t, r)
	if got == nil {
		t.Fatal("refused, although a file can have both leases")
	}
	for _, id := range []int64{101, 102} {
		if !slices.ContainsFunc(got.content.Leases, func(l etcdfile.Lease) bool { return l.ID == id }) {
			t.Errorf("lease %d is missing from %v", id, got.content.Leases)
		}
	}
}

func TestBothSidesChange(t *testing.T) {
	for name, r := range map[string]restoreStory{
		"users": {
			original: branchStory{changes: []string{"add user"}},
			copies:   branchStory{changes: []string{"change password"}},
		},
		"users and keys": {
			original: branchStory{changes: []string{"put"}},
			copies:   branchStory{changes: []string{"delete user"}},
		},
		"keys and users": {
			original: branchStory{changes: []string{"grant permission"}},
			copies:   branchStory{changes: []string{"put"}},
		},
		"deletions that are only in the logs": {
			original: branchStory{changes: []string{"revoke lease"}, crash: true},
			copies:   branchStory{changes: []string{"delete across ranges"}, crash: true},
		},
		"the copies have longer logs, higher terms, lower revisions and no claims": {
			withoutClaims: true,
			copiedStopped: true,
			original:      branchStory{changes: []string{"many puts"}},
			copies:        branchStory{changes: []string{"put"}, after: 2},
		},
	} {
		t.Run(name, func(t *testing.T) {
			if tellRestore(t, r) != nil {
				t.Error("a fork was not refused")
			}
		})
	}
}

// Witnesses cannot tell the age of a write to a range that they lack, so the copies' own claims must.
func TestCopiesWriteRangeThatWitnessLacks(t *testing.T) {
	for _, prefix := range []string{"k1", "k4", "k7"} {
		synctest.Test(t, func(t *testing.T) {
			s := &story{images: newImages(), t: t, rng: rand.New(rand.NewPCG(1, 1))}
			s.restore(&restoreStory{nodes: 7, replicas: 3, copies: branchStory{changes: []string{"put"}, prefix: prefix}})
			s.checkRestored()
		})
	}
}

// Old copies delete the keys of an expired lease without any client. That must not stop a salvage.
func TestExpiryOnCopiesIsNotRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, m := start(t, 3), newImages()
		owner := &client{t: t, node: c.nodes[0], prefix: "k1"}
		owner.must(owner.node.Lease().LeaseGrant(owner.ctx(), &pb.LeaseGrantRequest{ID: 1, TTL: 30}))
		owner.put("leased", 1)
		owner.put("lasting", 0)
		time.Sleep(2 * time.Second)
		m.take(t, c, 0, 1)
		c.close()
		c = startOn(t, c.disk, 3, 3)
		time.Sleep(2 * time.Second)
		c.close()
		m.take(t, c, 2)
		c = startOn(t, m.FS.(*vfs.MemFS), 2, 3, func(cfg *node.Config) { cfg.Clock = clock.NewVirtual(1, time.Hour) })
		time.Sleep(time.Minute)
		left, err := c.nodes[0].KV().Range(owner.ctx(), &pb.RangeRequest{Key: []byte(owner.key("leased"))})
		if err != nil || left.Count > 0 {
			t.Errorf("the lease has not expired: %v, %v", left, err)
		}
		c.close()
		if s := m.salvage(t); len(s.keys) != 1 || s.keys[owner.key("lasting")] == 0 {
			t.Errorf("keys: %v; %q, %+v", s.keys, s.Caveats, s.Rewound)
		}
	})
}

// The witness lags in one range, so the copies have a write that it lacks. They take none after the restore.
func TestWriteBeforeCopyIsNoFork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, m := start(t, 3), newImages()
		lagging, err := c.nodes[0].RangeOf(t.Context(), []byte("k7"))
		must(t, err)
		time.Sleep(2 * time.Second)
		for _, n := range c.nodes {
			n.Transfer(lagging.ID, c.nodes[0].ID())
		}
		time.Sleep(2 * time.Second)
		for _, n := range c.nodes[:2] {
			c.net.MuteRange(n.ID(), c.nodes[2].ID(), lagging.ID)
		}
		c.put(t, "k7", "")
		m.take(t, c, 0, 1)
		c.put(t, "k1", "")
		time.Sleep(time.Second)
		m.take(t, c, 2)
		c.close()
		c = startOn(t, m.FS.(*vfs.MemFS), 2, 3)
		time.Sleep(3 * time.Second)
		c.close()
		if s := m.salvage(t); s.Rewound == nil {
			t.Errorf("not rewound: %+v", s.Survey)
		}
	})
}

// A recovery gives up a change of a password like any other write.
func TestRecoveryGivesUpChangeOfUsers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &story{images: newImages(), t: t, rng: rand.New(rand.NewPCG(1, 1))}
		c := s.isolateFirst(3)
		addRoot(t, c.nodes[1].Auth())
		time.Sleep(2 * time.Second)
		c.recoverFirst(t)
		c.close()
		s.take(t, c, 0, 1, 2)
		if _, _, err := save(s.Options); !errors.Is(err, errForked) {
			t.Errorf("a fork was not refused: %v", err)
		}
	})
}

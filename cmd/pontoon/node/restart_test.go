package node

import (
	"context"
	"errors"
	"math/rand/v2"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// startAll starts machines and waits until all serve.
func startAll(ms []*machine) {
	for _, m := range ms {
		m.start()
	}
	for _, m := range ms {
		m.ready(10 * time.Second)
	}
}

// listed returns a member as another node lists it.
func listed(t *testing.T, by *machine, id uint64) *pb.Member {
	t.Helper()
	r, err := by.n.Cluster().MemberList(t.Context(), &pb.MemberListRequest{Linearizable: true})
	if err != nil {
		t.Fatal(err)
	}
	i := slices.IndexFunc(r.Members, func(m *pb.Member) bool { return m.ID == id })
	if i < 0 {
		t.Fatalf("member %x is not listed", id)
	}
	return r.Members[i]
}

func mustURL(t *testing.T, s string) []url.URL {
	t.Helper()
	u, err := url.Parse(s)
	if err != nil {
		t.Fatal(err)
	}
	return []url.URL{*u}
}

// TestRestartWithOtherFlags: if the node has data, the flags of the first start have no effect, whatever
// their values. The name may change.
func TestRestartWithOtherFlags(t *testing.T) {
	longtest.Skip(t)
	for what, change := range map[string]func(c *Config){
		"one member more": func(c *Config) {
			c.InitialCluster = append(c.InitialCluster, Member{"n9", []string{"http://10.0.0.9:2380"}})
		},
		"one member fewer": func(c *Config) { c.InitialCluster = c.InitialCluster[1:] },
		"only others":      func(c *Config) { c.InitialCluster = c.InitialCluster[:1] },
		"no members":       func(c *Config) { c.InitialCluster = nil },
		"none at all": func(c *Config) {
			d := Default()
			c.Name, c.AdvertisePeerURLs, c.Bootstrapping = d.Name, d.AdvertisePeerURLs, d.Bootstrapping
			c.SetInitialClusterFromSelf()
		},
		"another token":  func(c *Config) { c.InitialClusterToken = "other" },
		"splits":         func(c *Config) { c.InitialSplits = [][]byte{[]byte("x")} },
		"it exists":      func(c *Config) { c.InitialClusterState = ClusterExisting },
		"it is to join":  func(c *Config) { c.InitialCluster, c.Join = nil, []string{"10.0.0.1:2380"} },
		"another name":   func(c *Config) { c.Name = "renamed" },
		"discovery-like": func(c *Config) { c.InitialCluster = []Member{{Name: "x"}} },
	} {
		t.Run(what, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ms := machines(t, 3)
				startAll(ms)
				id := uint64(ms[2].n.ID())
				time.Sleep(6 * time.Second) // until it has read the addresses of the others
				ms[2].stop()
				change(ms[2].cfg)
				ms[2].start()
				ms[2].ready(10 * time.Second)
				if uint64(ms[2].n.ID()) != id {
					t.Errorf("it is another member")
				}
				name := "n3"
				if what == "another name" {
					name = "renamed"
				}
				if m := listed(t, ms[0], id); m.Name != name || !slices.Equal(m.PeerURLs, []string{"http://10.0.0.3:2380"}) {
					t.Errorf("listed as %v", m)
				}
			})
		})
	}
}

// TestRestartOnAnothersData: the flags are those of one member, but the directory belongs to another one.
// Without a check, two nodes would run as the same member.
func TestRestartOnAnothersData(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ms := machines(t, 3)
		startAll(ms)
		ms[2].stop()
		ms[1].stop()
		ms[1].cfg.FS, ms[1].cfg.DataDir = ms[2].cfg.FS, ms[2].cfg.DataDir
		if _, err := New(*ms[1].cfg); err == nil || !strings.Contains(err.Error(), "but the flags are for n2") {
			t.Error(err)
		}
	})
}

// TestNewAddress: a member gets another address by `member update`, or by its flags alone. An update also
// holds if the member does not run at that time. At the next start, its flags may have the old or the new
// address.
func TestNewAddress(t *testing.T) {
	const moved = "http://10.0.0.33:2380"
	for _, c := range []struct{ update, down, flag bool }{
		{true, false, true}, {true, false, false}, {true, true, true}, {true, true, false}, {false, false, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			ms := machines(t, 3)
			startAll(ms)
			id := uint64(ms[2].n.ID())
			time.Sleep(6 * time.Second)
			if c.down {
				ms[2].stop()
			}
			if c.update {
				if _, err := ms[0].n.Cluster().MemberUpdate(t.Context(), &pb.MemberUpdateRequest{ID: id, PeerURLs: []string{moved}}); err != nil {
					t.Fatal(err)
				}
			}
			time.Sleep(6 * time.Second)
			for range 2 { // the second start has to know it, too
				ms[2].stop()
				if c.flag {
					ms[2].cfg.AdvertisePeerURLs = mustURL(t, moved)
				}
				ms[2].start()
				ms[2].ready(10 * time.Second)
				time.Sleep(6 * time.Second)
				if m := listed(t, ms[0], id); !slices.Equal(m.PeerURLs, []string{moved}) {
					t.Errorf("%+v: listed as %v", c, m)
				}
				if at, _ := ms[1].n.peers.resolve(ms[2].n.ID()); at != "10.0.0.33:2380" {
					t.Errorf("%+v: another member looks for it at %s", c, at)
				}
			}
		})
	}
}

// TestUpdateRefused: an update that etcd refuses is refused with etcd's error.
func TestUpdateRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ms := machines(t, 3)
		startAll(ms)
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		if err := ms[0].n.UpdateMember(ctx, ms[2].n.ID(), []string{"http://10.0.0.2:2380"}); !errors.Is(err, rpctypes.ErrGRPCPeerURLExist) {
			t.Errorf("another member's address: %v", err)
		}
		for _, url := range []string{"http://10.0.0.5:2380", "http://10.0.0.2:2380"} {
			err := ms[0].n.UpdateMember(ctx, 5, []string{url})
			if !errors.Is(err, rpctypes.ErrGRPCMemberNotFound) {
				t.Errorf("no member, %s: %v", url, err)
			}
		}
	})
}

// TestUpdateUnstarted: a member was added with a wrong URL. With the right one it can join.
func TestUpdateUnstarted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPods(t, 4)
		var starting sync.WaitGroup
		for _, m := range p.ms[:3] {
			starting.Go(func() {
				if err := p.run(m); err != nil {
					t.Error(err)
				}
			})
		}
		starting.Wait()
		time.Sleep(10 * time.Second)
		c, last := p.ms[0].n.Cluster(), p.ms[3]
		for _, learner := range []bool{true, false} {
			added, err := c.MemberAdd(t.Context(), &pb.MemberAddRequest{
				PeerURLs: []string{"http://10.0.0.44:2380"}, IsLearner: learner,
			})
			if err != nil {
				t.Fatal(err)
			}
			id := added.Member.ID
			update := func(urls []string) error {
				_, err := c.MemberUpdate(t.Context(), &pb.MemberUpdateRequest{ID: id, PeerURLs: urls})
				return err
			}
			if err := update([]string{"http://10.0.0.2:2380"}); !errors.Is(err, rpctypes.ErrGRPCPeerURLExist) {
				t.Errorf("another member's address: %v", err)
			}
			urls := urlStrings(last.cfg.AdvertisePeerURLs)
			if err := update(urls); err != nil {
				t.Fatal(err)
			}
			if m := listed(t, p.ms[0], id); m.IsLearner != learner || !slices.Equal(m.PeerURLs, urls) {
				t.Errorf("listed as %v", m)
			}
			if learner { // the full member has the same address
				if _, err := c.MemberRemove(t.Context(), &pb.MemberRemoveRequest{ID: id}); err != nil {
					t.Fatal(err)
				}
				continue
			}
			if err := p.run(last); err != nil || uint64(last.n.ID()) != id {
				t.Errorf("started: %v, as %v", err, last.n.ID())
			}
		}
		for _, m := range p.ms {
			p.stop(m)
		}
	})
}

// TestOldCopy: a member's disk is set back to an earlier state, as by a snapshot of its machine. The member
// has forgotten its votes since then, so it must not continue.
func TestOldCopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ms := machines(t, 3)
		for _, m := range ms {
			m.cfg.FS = vfs.NewCrashableMem()
		}
		startAll(ms)
		time.Sleep(6 * time.Second)
		ms[2].stop()
		old := ms[2].cfg.FS.(*vfs.MemFS).CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: rand.New(rand.NewPCG(1, 2))})
		ms[2].start()
		ms[2].ready(10 * time.Second)
		ms[2].stop()
		ms[2].cfg.FS = old
		ms[2].start()
		select {
		case err := <-ms[2].n.Err():
			if !strings.Contains(err.Error(), "is an old copy") {
				t.Error(err)
			}
		case <-time.After(10 * time.Second):
			t.Error("it goes on")
		}
	})
}

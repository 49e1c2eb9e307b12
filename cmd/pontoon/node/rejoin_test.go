package node

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/cluster/bootstrap"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// pods are machines whose nodes all have the same flags: the first three bootstrap the cluster, and all others
// join it.
type pods struct {
	t  *testing.T
	ms []*machine

	mu      sync.Mutex
	running map[string]*Node // guarded by mu: by peer URL; nil while the node waits to join
}

func newPods(t *testing.T, n int) *pods {
	p := &pods{t: t, ms: machines(t, n), running: map[string]*Node{}}
	for _, m := range p.ms {
		m.cfg.InitialCluster = m.cfg.InitialCluster[:3]
		m.cfg.Join = []string{"http://10.0.0.1:2380", "http://10.0.0.2:2380"}
		m.cfg.Introduce = p.introduce
	}
	return p
}

func (p *pods) introduce(
	ctx context.Context, addr string, req *pontoonpb.IntroduceRequest,
) (*pontoonpb.Introduction, error) {
	p.mu.Lock()
	n, listens := p.running[addr]
	p.mu.Unlock()
	if !listens {
		return nil, errors.New("connection refused")
	}
	if n == nil { // as serveWhileJoining responds
		return nil, bootstrap.ErrNoCluster
	}
	return n.Introduce(ctx, req)
}

// run starts the node of a machine, and again if it has to join as a new one, as the program does. It returns
// the error that ends the node; nil: it serves.
func (p *pods) run(m *machine) error {
	c := *m.cfg
	url := urlStrings(c.AdvertisePeerURLs)[0]
	for range 3 {
		n, err := p.open(c)
		if errors.Is(err, ErrAnew) {
			c.InitialClusterState = ClusterExisting
			continue
		}
		if err != nil {
			return err
		}
		m.n = n
		p.mu.Lock()
		p.running[url] = n
		p.mu.Unlock()
		if err := n.Start(context.Background()); err != nil {
			return err
		}
		select {
		case <-n.Ready():
			return nil
		case err = <-n.Err():
		case <-time.After(10 * time.Minute):
			err = errors.New("the node does not become ready")
		}
		p.stop(m)
		if !errors.Is(err, ErrAnew) {
			return err
		}
		c.InitialClusterState = ClusterExisting
	}
	return errors.New("the node starts again and again")
}

// open calls New, in which a node may wait to join.
func (p *pods) open(c Config) (*Node, error) {
	if !c.Joins() {
		return New(c)
	}
	url := urlStrings(c.AdvertisePeerURLs)[0]
	p.mu.Lock()
	p.running[url] = nil
	p.mu.Unlock()
	defer func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.running, url)
	}()
	return New(c)
}

func (p *pods) stop(m *machine) {
	p.mu.Lock()
	delete(p.running, urlStrings(m.cfg.AdvertisePeerURLs)[0])
	p.mu.Unlock()
	m.stop()
}

// giveUp removes a node that does not run.
func (p *pods) giveUp(id ids.NodeID) {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(p.t.Context(), 10*time.Second)
	defer cancel()
	if err := p.ms[0].n.SetNodeState(ctx, id, pontoonpb.NodeState_NODE_GONE); err != nil {
		p.t.Fatal(err)
	}
}

// startInAnyOrder starts all nodes, each after a random time.
func (p *pods) startInAnyOrder(rng *rand.Rand, within time.Duration) {
	var wg sync.WaitGroup
	for _, m := range p.ms {
		after := time.Duration(rng.Int64N(int64(within)))
		wg.Go(func() {
			time.Sleep(after)
			if err := p.run(m); err != nil {
				p.t.Errorf("%s, started after %v: %v", m.cfg.Name, after, err)
			}
		})
	}
	wg.Wait()
	if p.t.Failed() {
		p.t.FailNow()
	}
}

// TestSameFlags: nodes with the same flags start in any order, over a time in which the first ones stop
// waiting for the others. They become one cluster, also when all start again.
func TestSameFlags(t *testing.T) {
	longtest.Skip(t)
	for _, within := range []time.Duration{time.Second, 30 * time.Second, 5 * time.Minute} {
		seed := longtest.NextSeed(t)
		t.Logf("within %v: seed %d", within, seed)
		synctest.Test(t, func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 1))
			p := newPods(t, 5)
			p.startInAnyOrder(rng, within)
			if _, err := p.ms[4].n.KV().Put(t.Context(), &pb.PutRequest{Key: []byte("a")}); err != nil {
				t.Fatal(err)
			}
			for _, m := range p.ms {
				p.stop(m)
			}
			p.startInAnyOrder(rng, within)
			for _, m := range p.ms {
				r, err := m.n.KV().Range(t.Context(), &pb.RangeRequest{Key: []byte("a")})
				if err != nil || r.Count != 1 {
					t.Errorf("%s: %v, %v", m.cfg.Name, r, err)
				}
			}
			all := &pb.MemberListRequest{Linearizable: true}
			if r, err := p.ms[0].n.Cluster().MemberList(t.Context(), all); err != nil || len(r.Members) != 5 {
				t.Errorf("%v, %v", r, err)
			}
		})
	}
}

// TestSameFlagsLostDisk: the disks of a bootstrapping node and of one that joined are lost. The nodes are rejected
// until they are given up. Then the same flags make new nodes of them.
func TestSameFlagsLostDisk(t *testing.T) {
	longtest.Skip(t)
	synctest.Test(t, func(t *testing.T) {
		p := newPods(t, 5)
		p.startInAnyOrder(rand.New(rand.NewPCG(1, 1)), time.Second)
		time.Sleep(time.Minute) // all nodes have replicas
		for _, m := range p.ms[2:4] {
			old := m.n.ID()
			p.stop(m)
			m.cfg.FS = vfs.NewMem()
			for range 2 {
				err := p.run(m)
				if err == nil || !strings.Contains(err.Error(), "already been bootstrapped") ||
					!strings.Contains(err.Error(), "node decommission "+old.String()+" --lost") {
					t.Fatalf("%s has an empty disk: %v", m.cfg.Name, err)
				}
			}
			time.Sleep(10 * time.Second)
			p.giveUp(old)
			if err := p.run(m); err != nil || m.n.ID() == old {
				t.Fatalf("%s was given up: %v", m.cfg.Name, err)
			}
			time.Sleep(time.Minute)
		}
	})
}

// TestSameFlagsOneInitialMember: the cluster began with one node. When that loses its disk, no other listed node
// can say that there are data. Those that have joined can.
func TestSameFlagsOneInitialMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPods(t, 4)
		for _, m := range p.ms {
			m.cfg.InitialCluster = m.cfg.InitialCluster[:1]
		}
		p.startInAnyOrder(rand.New(rand.NewPCG(1, 1)), time.Second)
		time.Sleep(time.Minute)
		m := p.ms[0]
		old := m.n.ID()
		p.stop(m)
		m.cfg.FS = vfs.NewMem()
		if err := p.run(m); err == nil || !strings.Contains(err.Error(), "already been bootstrapped") {
			t.Fatalf("its disk is empty: %v", err)
		}
		p.ms[0], p.ms[1] = p.ms[1], p.ms[0]
		p.giveUp(old)
		if err := p.run(m); err != nil || m.n.ID() == old {
			t.Fatalf("it was given up: %v", err)
		}
	})
}

// TestSameFlagsAfterRemoval: a node was removed while it was down, or while it served. At its next start its
// old data are moved aside, and it is a new node. It never bootstraps a new cluster, even if no other node responds.
func TestSameFlagsAfterRemoval(t *testing.T) {
	longtest.Skip(t)
	synctest.Test(t, func(t *testing.T) {
		p := newPods(t, 4)
		p.startInAnyOrder(rand.New(rand.NewPCG(1, 1)), time.Second)
		m := p.ms[2]
		for i, want := range []string{"removed-2000-01-01", "removed-2000-01-01-2"} {
			time.Sleep(time.Minute)
			old := m.n.ID()
			if i == 0 {
				p.stop(m)
				time.Sleep(10 * time.Second)
				p.giveUp(old)
			} else {
				if err := p.ms[0].n.RemoveMember(t.Context(), old); err != nil {
					t.Fatal(err)
				}
				if err := <-m.n.Err(); !errors.Is(err, ErrRemoved) {
					t.Fatalf("a node that serves is removed: %v", err)
				}
				p.stop(m)
			}
			if err := p.run(m); err != nil || m.n.ID() == old {
				t.Fatalf("removed, and started again: %v", err)
			}
			if names, err := m.cfg.FS.List(m.cfg.DataDir); err != nil || !slices.Contains(names, want) {
				t.Errorf("%v, %v; want %s", names, err, want)
			}
		}
		p.stop(m)
		if err := m.cfg.FS.RemoveAll(m.cfg.EngineDir()); err != nil {
			t.Fatal(err)
		}
		if err := m.cfg.FS.RemoveAll(m.cfg.PlacementDir()); err != nil {
			t.Fatal(err)
		}
		if !m.cfg.Joins() {
			t.Error("it would bootstrap a cluster, although there is one")
		}
	})
}

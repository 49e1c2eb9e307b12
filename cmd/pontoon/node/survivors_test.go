package node

import (
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/cluster/bootstrap"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// wipeListedPods starts five nodes and writes a key. It then removes the three listed nodes, and empties their disks.
func wipeListedPods(t *testing.T) (p *pods, listed, survivors []*machine) {
	p = newPods(t, 5)
	for _, m := range p.ms {
		m.cfg.Join = nil
		for _, other := range p.ms {
			m.cfg.Join = append(m.cfg.Join, urlStrings(other.cfg.AdvertisePeerURLs)...)
		}
	}
	listed, survivors = p.ms[:3], p.ms[3:]
	p.startOnly(p.ms)
	if _, err := survivors[0].n.KV().Put(t.Context(), &pb.PutRequest{Key: []byte("a")}); err != nil {
		t.Fatal(err)
	}
	// One survivor then has no copy of the catalog when it restarts.
	if err := survivors[0].n.PutSetting(t.Context(), "balance", []byte(`{"placementReplicas":1}`)); err != nil {
		t.Fatal(err)
	}
	for _, m := range listed {
		if err := survivors[0].n.SetNodeState(t.Context(), m.n.ID(), pontoonpb.NodeState_NODE_LEAVING); err != nil {
			t.Fatal(err)
		}
		select {
		case <-m.n.Err():
		case <-time.After(5 * time.Minute):
			t.Fatalf("%s is not removed", m.cfg.Name)
		}
		p.stop(m)
		m.cfg.FS = vfs.NewMem()
	}
	time.Sleep(time.Minute)
	return p, listed, survivors
}

func (p *pods) startOnly(some []*machine) {
	all := p.ms
	p.ms = some
	p.startInAnyOrder(rand.New(rand.NewPCG(1, 1)), time.Second)
	p.ms = all
}

func wantKeyAndAlarm(t *testing.T, ms []*machine, keys int64, alarm bool) {
	t.Helper()
	for _, m := range ms {
		if r, err := m.n.KV().Range(t.Context(), &pb.RangeRequest{Key: []byte("a")}); err != nil || r.Count != keys {
			t.Errorf("%s: got %v, %v, want %d keys", m.cfg.Name, r, err, keys)
		}
		o, err := newPlacementAdmin(m.n).Overview(t.Context())
		if err != nil || slices.ContainsFunc(o.Problems, func(p *pontoonpb.Problem) bool { return p.Kind == problem.Split.Name }) != alarm {
			t.Errorf("%s: got %v, %v, want alarm: %v", m.cfg.Name, o.GetProblems(), err, alarm)
		}
	}
}

func TestListedNodesJoinSurvivors(t *testing.T) {
	longtest.Skip(t)
	synctest.Test(t, func(t *testing.T) {
		p, listed, _ := wipeListedPods(t)
		p.startOnly(listed)
		time.Sleep(time.Minute)
		wantKeyAndAlarm(t, p.ms, 1, false)
	})
}

// TestListedNodesAwaitSurvivors: the survivors are down for much longer than a bootstrap waits for a listed node.
func TestListedNodesAwaitSurvivors(t *testing.T) {
	longtest.Skip(t)
	synctest.Test(t, func(t *testing.T) {
		p, listed, survivors := wipeListedPods(t)
		for _, m := range survivors {
			p.stop(m)
		}
		var wg sync.WaitGroup
		for _, m := range p.ms {
			wg.Go(func() {
				if !slices.Contains(listed, m) {
					time.Sleep(2 * bootstrap.Timeout)
				}
				if err := p.run(m); err != nil {
					t.Errorf("%s: %v", m.cfg.Name, err)
				}
			})
		}
		wg.Wait()
		time.Sleep(time.Minute)
		wantKeyAndAlarm(t, p.ms, 1, false)
	})
}

// TestSurvivorsMeetTwin: the listed nodes expect no others, and the survivors are down for so long that they bootstrap
// again. The two clusters stay apart, and both report the other.
func TestSurvivorsMeetTwin(t *testing.T) {
	longtest.Skip(t)
	synctest.Test(t, func(t *testing.T) {
		p, listed, survivors := wipeListedPods(t)
		for _, m := range survivors {
			p.stop(m)
		}
		for _, m := range listed {
			m.cfg.BootstrapExpect = len(listed)
		}
		p.startOnly(listed)
		for _, m := range survivors {
			n, err := New(*m.cfg)
			if err != nil {
				t.Fatal(err)
			}
			if twin := listed[0].n.id; n.checkPeer(twin.Node, twin.DiskID) == nil {
				t.Errorf("%s accepts a node of the second cluster before it has reached its own", m.cfg.Name)
			}
			if err := n.Close(); err != nil {
				t.Fatal(err)
			}
		}
		p.startOnly(survivors)
		time.Sleep(time.Minute)
		wantKeyAndAlarm(t, survivors, 1, true)
		wantKeyAndAlarm(t, listed, 0, true)
	})
}

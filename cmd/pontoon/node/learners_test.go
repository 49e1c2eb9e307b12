package node

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// TestLearnerMember: a member that is added as a learner gets data, but no vote until it is promoted. The
// errors are etcd's.
func TestLearnerMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPods(t, 4)
		var first sync.WaitGroup
		for _, m := range p.ms[:3] {
			first.Go(func() {
				if err := p.run(m); err != nil {
					t.Error(err)
				}
			})
		}
		first.Wait()
		c, last := p.ms[0].n.Cluster(), p.ms[3]
		add := func(url string) (*pb.MemberAddResponse, error) {
			return c.MemberAdd(t.Context(), &pb.MemberAddRequest{PeerURLs: []string{url}, IsLearner: true})
		}
		added, err := add(last.cfg.AdvertisePeerURLs[0].String())
		if err != nil || !added.Member.IsLearner {
			t.Fatalf("added: %v, %v", added, err)
		}
		id := added.Member.ID
		promote := func(id uint64) error {
			_, err := c.MemberPromote(t.Context(), &pb.MemberPromoteRequest{ID: id})
			return err
		}
		if _, err := add("http://10.0.0.9:2380"); !errors.Is(err, rpctypes.ErrGRPCTooManyLearners) {
			t.Errorf("a second learner: %v", err)
		}
		if err := promote(id); !errors.Is(err, rpctypes.ErrGRPCLearnerNotReady) {
			t.Errorf("promoted before it has started: %v", err)
		}
		if err := promote(uint64(p.ms[1].n.ID())); !errors.Is(err, rpctypes.ErrGRPCMemberNotLearner) {
			t.Errorf("a full member is promoted: %v", err)
		}
		if err := p.run(last); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		if has, votes := held(t, p.ms[0].n, ids.NodeID(id)); has == 0 || votes > 0 {
			t.Errorf("the learner has %d replicas, and votes in %d", has, votes)
		}
		if !listed(t, p.ms[0], id).IsLearner {
			t.Error("the list does not call it a learner")
		}
		if !(clusterView{last.n}).Learner() {
			t.Error("the member does not know that it is a learner")
		}
		if err := promote(id); err != nil {
			t.Errorf("promoted when it has its data: %v", err)
		}
		if listed(t, p.ms[0], id).IsLearner {
			t.Error("after the promotion it is still listed as a learner")
		}
		time.Sleep(6 * time.Second) // until it has read the list of members
		if (clusterView{last.n}).Learner() {
			t.Error("after the promotion the member still takes itself for a learner")
		}
		for _, m := range p.ms {
			p.stop(m)
		}
	})
}

// TestPromoteAtOnce: as in etcd, a learner of a small cluster can be promoted as soon as it has started, without a
// retry and within etcdctl's timeout. A caller with a shorter timeout still gets etcd's error.
func TestPromoteAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGrowing(t, 1, 4, 0)
		startAll(g.ms[:1])
		promote := func(m *machine, timeout time.Duration) error {
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			return g.ms[0].n.PromoteMember(ctx, m.n.ID())
		}
		for i := 1; i < 3; i++ {
			m := g.add(i, true)
			m.ready(10 * time.Second)
			if err := promote(m, 5*time.Second); err != nil {
				t.Fatalf("%s: %v", m.cfg.Name, err)
			}
		}
		g.set(setting.Balance, `{"paused":{"replicas":true}}`)
		m := g.add(3, true)
		m.ready(10 * time.Second)
		began := time.Now()
		if err := promote(m, time.Second); !errors.Is(err, rpctypes.ErrGRPCLearnerNotReady) || time.Since(began) >= time.Second {
			t.Errorf("a learner without replicas: %v after %v", err, time.Since(began))
		}
	})
}

// TestPromoteWaitsForConnection: a promotion waits for a started learner that the placement leader cannot reach yet.
func TestPromoteWaitsForConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGrowing(t, 1, 2, 0)
		startAll(g.ms[:1])
		m := g.add(1, true)
		m.ready(10 * time.Second)
		id := m.n.ID()
		m.stop()
		time.Sleep(6 * time.Second) // until it counts as unreachable
		var promotion sync.WaitGroup
		promotion.Go(func() {
			if err := g.ms[0].n.PromoteMember(t.Context(), id); err != nil {
				t.Error(err)
			}
		})
		time.Sleep(100 * time.Millisecond)
		m.start()
		m.ready(10 * time.Second)
		promotion.Wait()
	})
}

// TestMigrateByLearners: three learners are added at once, get the data, are promoted, and replace the old
// members.
func TestMigrateByLearners(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPods(t, 6)
		start := func(ms []*machine) {
			var all sync.WaitGroup
			for _, m := range ms {
				m.cfg.MaxLearners = 3
				all.Go(func() {
					if err := p.run(m); err != nil {
						t.Error(err)
					}
				})
			}
			all.Wait()
		}
		old, young := p.ms[:3], p.ms[3:]
		start(old)
		if _, err := old[0].n.KV().Put(t.Context(), &pb.PutRequest{Key: []byte("k")}); err != nil {
			t.Fatal(err)
		}
		c := old[0].n.Cluster()
		for _, m := range young {
			r := &pb.MemberAddRequest{PeerURLs: urlStrings(m.cfg.AdvertisePeerURLs), IsLearner: true}
			if _, err := c.MemberAdd(t.Context(), r); err != nil {
				t.Fatalf("%s: %v", r.PeerURLs, err)
			}
		}
		fourth := &pb.MemberAddRequest{PeerURLs: []string{"http://10.0.0.9:2380"}, IsLearner: true}
		if _, err := c.MemberAdd(t.Context(), fourth); !errors.Is(err, rpctypes.ErrGRPCTooManyLearners) {
			t.Errorf("a fourth learner: %v", err)
		}
		start(young)
		time.Sleep(time.Minute)
		for _, m := range young {
			id := m.n.ID()
			if has, votes := held(t, old[0].n, id); has == 0 || votes > 0 {
				t.Errorf("learner %v has %d replicas, and votes in %d", id, has, votes)
			}
			if _, err := c.MemberPromote(t.Context(), &pb.MemberPromoteRequest{ID: uint64(id)}); err != nil {
				t.Errorf("promoting %v: %v", id, err)
			}
		}
		c = young[0].n.Cluster()
		for _, m := range old {
			remove := &pb.MemberRemoveRequest{ID: uint64(m.n.ID())}
			if _, err := c.MemberRemove(t.Context(), remove); err != nil {
				t.Errorf("removing %v: %v", m.n.ID(), err)
			}
			p.stop(m)
		}
		r, err := young[2].n.KV().Range(t.Context(), &pb.RangeRequest{Key: []byte("k")})
		if err != nil || len(r.Kvs) != 1 {
			t.Errorf("the new members alone answer %v, %v", r, err)
		}
		for _, m := range young {
			p.stop(m)
		}
	})
}

// held counts the replicas on a node, and how many of them vote.
func held(t *testing.T, by *Node, id ids.NodeID) (has, votes int) {
	t.Helper()
	ds, err := by.client.StaleDirectory(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, d := range ds {
		if r, ok := d.On(id); ok {
			has++
			if !r.Learner {
				votes++
			}
		}
	}
	return has, votes
}

package node

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// growing is a cluster that begins with some of its machines.
type growing struct {
	t  *testing.T
	ms []*machine
}

func newGrowing(t *testing.T, first, all, splits int) *growing {
	g := &growing{t, machines(t, all)}
	for i, m := range g.ms {
		if i < first {
			m.cfg.InitialCluster = m.cfg.InitialCluster[:first]
			for s := range splits {
				m.cfg.InitialSplits = append(m.cfg.InitialSplits, fmt.Appendf(nil, "k%03d", s))
			}
			continue
		}
		m.cfg.InitialClusterState = ClusterExisting
		m.cfg.Introduce = func(ctx context.Context, _ string, r *pontoonpb.IntroduceRequest) (*pontoonpb.Introduction, error) {
			return g.ms[0].n.Introduce(ctx, r)
		}
	}
	return g
}

// add runs `member add` for machine i and starts it, without waiting until it serves.
func (g *growing) add(i int, learner bool) *machine {
	g.t.Helper()
	m := g.ms[i]
	r := &pb.MemberAddRequest{PeerURLs: urlStrings(m.cfg.AdvertisePeerURLs), IsLearner: learner}
	if _, err := g.ms[0].n.Cluster().MemberAdd(g.t.Context(), r); err != nil {
		g.t.Fatal(err)
	}
	m.start()
	return m
}

// join starts machine i with --join.
func (g *growing) join(i int) {
	m := g.ms[i]
	m.cfg.InitialCluster, m.cfg.InitialClusterState, m.cfg.Join = nil, ClusterNew, []string{"10.0.0.1:2380"}
	m.start()
	m.ready(10 * time.Second)
}

func (g *growing) promote(m *machine) error {
	_, err := g.ms[0].n.Cluster().MemberPromote(g.t.Context(), &pb.MemberPromoteRequest{ID: uint64(m.n.ID())})
	return err
}

func (g *growing) set(name, value string) {
	g.t.Helper()
	if err := g.ms[0].n.client.PutSetting(g.t.Context(), name, []byte(value)); err != nil {
		g.t.Fatal(err)
	}
}

// wantVoters checks the number of voters of every range, and that of the placement group.
func (g *growing) wantVoters(ranges, placement int) {
	g.t.Helper()
	ds, err := g.ms[0].n.client.StaleDirectory(g.t.Context())
	if err != nil {
		g.t.Fatal(err)
	}
	for _, d := range ds {
		want := ranges
		if d.ID == ids.PlacementRange {
			want = placement
		}
		if d.Voters() != want {
			g.t.Fatalf("%v has replicas %v, want %d voters", d, d.Replicas, want)
		}
	}
}

// TestMembersHaveTheirVotes: at the moment at which a promotion returns, or a new member is ready, every range
// has a voter for each member. That takes seconds, also with many ranges.
func TestMembersHaveTheirVotes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGrowing(t, 1, 4, 20)
		startAll(g.ms[:1])
		for i := 1; i < 4; i++ {
			began, learner := time.Now(), i != 2
			m := g.add(i, learner)
			m.ready(10 * time.Second)
			for learner {
				err := g.promote(m)
				if learner = errors.Is(err, rpctypes.ErrGRPCLearnerNotReady); !learner && err != nil {
					t.Fatal(err)
				}
				if time.Since(began) > 10*time.Second {
					t.Fatalf("member %d is not promoted after %v", i+1, time.Since(began))
				}
			}
			g.wantVoters(i+1, i+1)
		}
		if err := g.ms[0].n.RemoveMember(t.Context(), g.ms[3].n.ID()); err != nil {
			t.Fatal(err)
		}
		g.wantVoters(3, 3)
	})
}

// TestMembersWaitForTheirVotes: while no votes can be given, a new member is not ready, also after a restart,
// and a promotion fails. A retry of the promotion succeeds once.
func TestMembersWaitForTheirVotes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGrowing(t, 1, 3, 0)
		startAll(g.ms[:1])
		learner := g.add(1, true)
		time.Sleep(5 * time.Second)
		if has, _ := held(t, g.ms[0].n, learner.n.ID()); has != 3 || !learner.n.placement.Present() {
			t.Errorf("the learner has %d of 3 groups", has)
		}
		g.set(setting.Balance, `{"paused":{"finish":true}}`)
		wantError(t, g.promote(learner), "balance resume")
		voter := g.add(2, false)
		time.Sleep(5 * time.Second)
		voter.stop()
		voter.start()
		time.Sleep(5 * time.Second)
		if voter.n.isReady() {
			t.Error("a member without votes is ready")
		}
		g.set(setting.Balance, `{}`)
		voter.ready(10 * time.Second)
		if err := g.promote(learner); err != nil {
			t.Errorf("the retry: %v", err)
		}
		if err := g.promote(learner); !errors.Is(err, rpctypes.ErrGRPCMemberNotLearner) {
			t.Errorf("one more promotion: %v", err)
		}
		g.wantVoters(3, 3)
	})
}

// TestJoinedNodes: nodes that come by --join do not raise the replication factor, also after a restart with
// labels, and the log does not advise more. They report the same term and index as the others, and can lead.
func TestJoinedNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGrowing(t, 3, 6, 0)
		startAll(g.ms[:3])
		for i := 3; i < 6; i++ {
			g.join(i)
		}
		core, logs := observer.New(zap.WarnLevel)
		last := g.ms[5]
		last.stop()
		last.cfg.Labels, last.cfg.Logger = map[string]string{"host": "h"}, zap.New(core)
		startAll(g.ms[5:])
		time.Sleep(10 * time.Second)
		g.wantVoters(3, 5)
		if logs.FilterMessageSnippet("replication factor").Len() != 0 {
			t.Errorf("advice in the log: %v", logs.All())
		}
		outsider := g.ms[slices.IndexFunc(g.ms, func(m *machine) bool { return !m.n.placement.Present() })]
		before := g.sameStatus()
		leader := g.ms[slices.IndexFunc(g.ms, func(m *machine) bool { return m.n.Sequencer() == m.n.ID() })]
		move := &pb.MoveLeaderRequest{TargetID: uint64(outsider.n.ID())}
		if _, err := leader.n.Maintenance().MoveLeader(t.Context(), move); err != nil {
			t.Fatal(err)
		}
		for range 50 {
			if _, err := leader.n.KV().Put(t.Context(), &pb.PutRequest{Key: []byte("k")}); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(5 * time.Second)
		after := g.sameStatus()
		if after.Leader != move.TargetID || after.RaftTerm <= before.RaftTerm || after.RaftIndex < before.RaftIndex+50 {
			t.Errorf("before: %v\nafter: %v", before, after)
		}
		g.wantVoters(3, 5)
	})
}

// sameStatus returns the status on which all members of an idle cluster agree.
func (g *growing) sameStatus() (first *pb.StatusResponse) {
	g.t.Helper()
	for _, m := range g.ms {
		s, err := m.n.Maintenance().Status(g.t.Context(), &pb.StatusRequest{})
		if err != nil {
			g.t.Fatal(err)
		}
		if first == nil {
			first = s
		}
		if s.RaftTerm != first.RaftTerm || s.RaftIndex != first.RaftIndex || s.RaftIndex < uint64(s.Header.Revision) {
			g.t.Errorf("%s reports %v, and n1 %v", m.cfg.Name, s, first)
		}
	}
	return first
}

// TestMoveTheOnlyVoter: the leader moves even if the placement group has a single replica.
func TestMoveTheOnlyVoter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGrowing(t, 1, 2, 0)
		startAll(g.ms[:1])
		g.join(1)
		to := g.ms[1].n.ID()
		if _, err := g.ms[0].n.Maintenance().MoveLeader(t.Context(), &pb.MoveLeaderRequest{TargetID: uint64(to)}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Second)
		if s := g.sameStatus(); s.Leader != uint64(to) {
			t.Errorf("the leader is %x", s.Leader)
		}
	})
}

// TestFactorIsKept: a cluster keeps the factor of its --replicas, and one without the setting of this release
// keeps three replicas, until an operator changes that.
func TestFactorIsKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGrowing(t, 3, 4, 0)
		for _, m := range g.ms {
			m.cfg.Replicas = 2
		}
		startAll(g.ms[:3])
		g.add(3, false).ready(10 * time.Second)
		if a, b := g.ms[0].n.id, g.ms[3].n.id; a.ClusterID != b.ClusterID || a.WireID() != b.WireID() {
			t.Errorf("the new member has the identity %+v, and n1 %+v", b, a)
		}
		time.Sleep(5 * time.Second)
		g.wantVoters(2, 3)
		g.set(setting.Replication, "")
		g.set(setting.Balance, "{}")
		time.Sleep(5 * time.Second)
		g.wantVoters(3, 3)
		g.set(setting.Replication, setting.FollowMembers)
		time.Sleep(5 * time.Second)
		g.wantVoters(4, 4)
	})
}

// TestLayoutSurvivesRestart: a restarted node has the ids of its first start, whatever its flags say.
func TestLayoutSurvivesRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ms := machines(t, 2)
		startAll(ms)
		want := ms[1].n.id
		ms[1].stop()
		ms[1].cfg.Replicas = 1
		startAll(ms[1:])
		if got := ms[1].n.id; want.Layout == 0 || got.ClusterID != want.ClusterID || got.WireID() != want.WireID() {
			t.Errorf("identity %+v, want %+v", got, want)
		}
	})
}

// TestListedNodeStaysAMember: where all nodes have the same flags, one that is listed in --initial-cluster
// replaces itself by --join. It must still count toward the replication factor.
func TestListedNodeStaysAMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPods(t, 4)
		p.startInAnyOrder(rand.New(rand.NewPCG(1, 1)), time.Second)
		listed, old := p.ms[2], p.ms[2].n.ID()
		p.stop(listed)
		p.giveUp(old)
		listed.cfg.FS = vfs.NewMem()
		if err := p.run(listed); err != nil {
			t.Fatal(err)
		}
		for m, want := range map[*machine]string{listed: "", p.ms[3]: "true"} {
			if r, err := m.n.registrar.record(t.Context()); err != nil || r.ID == old || r.Labels[ids.JoinedLabel] != want {
				t.Errorf("%s is recorded as %+v, %v", m.cfg.Name, r, err)
			}
		}
	})
}

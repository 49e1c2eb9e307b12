package sim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// replaceRuns is the number of sequences without -sim.seeds. replaceSteps is the length of each.
	replaceRuns  = 30
	replaceSteps = 8
	// silence is the time after which the other nodes certainly know that a node is down. Their answers
	// before that may still count it.
	silence = 3 * time.Second
	// replaceMost is the greatest number of members at the same time.
	replaceMost = 5
)

// TestReplaceMembers does at random what operators of etcd do. Machines are replaced, die, lose their disks,
// restart, or lose power together. The cluster has agreed to each step: a member call succeeded, or the
// cluster said that it would tolerate the failure. There must never be a second store, nor one without a
// majority.
//
//longtest:costly
func TestReplaceMembers(t *testing.T) {
	longtest.Skip(t)
	runs := max(*seedsFlag, replaceRuns)
	if *seedFlag != 0 {
		runs = *seedsFlag
	}
	did := map[string]int{}
	for k := range runs {
		runSeed(t, nextSeed(t, k), func(t *testing.T, seed uint64) { replaceMembers(t, seed, did) })
	}
	t.Logf("%d sequences: %v", runs, did)
}

// replacer is the operator.
type replacer struct {
	t    *testing.T
	c    *Cluster
	rng  *rand.Rand
	last int // the last value that was written
	did  map[string]int

	mu    sync.Mutex
	later map[int]bool // guarded by mu: machines that start with --initial-cluster-state=existing
	dead  map[int]bool // members that are down, and whether their disk is lost
}

func replaceMembers(t *testing.T, seed uint64, did map[string]int) {
	r := &replacer{t: t, rng: rand.New(rand.NewPCG(seed, 5)), later: map[int]bool{}, dead: map[int]bool{}, did: did}
	r.c = New(t, Options{
		Seed: seed, Nodes: []int{1, 3, 3, 5}[r.rng.IntN(4)], Replicas: []int{-1, -1, 3}[r.rng.IntN(3)], Splits: -1,
		Configure: r.configure,
	})
	r.check("the start")
	for range replaceSteps {
		time.Sleep(silence)
		steps := []func() string{r.fail, r.fail, r.comeBack, r.exchange, r.exchange, r.replaceDead, r.replaceDead, r.add, r.remove, r.blackout, r.neverStarted}
		if what := steps[r.rng.IntN(len(steps))](); what != "" {
			r.c.Logf("%s; members down: %v", what, r.dead)
			did[strings.SplitN(what, ":", 2)[0]]++
			r.check(what)
		}
		if t.Failed() {
			break
		}
	}
	r.c.Close()
}

func (r *replacer) configure(i int, cfg *node.Config) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.later[i] {
		cfg.Join, cfg.InitialClusterState, cfg.Introduce = nil, node.ClusterExisting, r.c.introduce
		cfg.InitialCluster = []node.Member{{Name: cfg.Name, PeerURLs: []string{peerURL(i)}}, {Name: "another", PeerURLs: []string{peerURL(99)}}}
	}
}

// up returns the members that serve.
func (r *replacer) up() (up []*Node) {
	for _, n := range r.c.staying() {
		if n.Up() {
			up = append(up, n)
		}
	}
	return up
}

func (r *replacer) any(nodes []*Node) *Node { return nodes[r.rng.IntN(len(nodes))] }

// check writes a value and reads it at every member. So there is a majority, and only one store.
func (r *replacer) check(after string) {
	r.t.Helper()
	up := r.up()
	at := r.any(up)
	r.last++
	r.c.Eventually(20*time.Second, fmt.Sprintf("seed %d: writing after %s", r.c.opt.Seed, after), func() error {
		before, err := get(r.c, at.index, "k")
		if n, _ := strconv.Atoi(before); err == nil && n < r.last-1 {
			r.t.Fatalf("seed %d: after %s node %d has value %q, and %d was acknowledged", r.c.opt.Seed, after, at.index, before, r.last-1)
		}
		if err == nil {
			_, err = put(r.c, at.index, "k", strconv.Itoa(r.last))
		}
		return err
	})
	for _, n := range up {
		r.c.Eventually(20*time.Second, "reading after "+after, func() error {
			v, err := get(r.c, n.index, "k")
			if err == nil && v != strconv.Itoa(r.last) {
				r.t.Fatalf("seed %d: after %s node %d reads %q, and %d was written", r.c.opt.Seed, after, n.index, v, r.last)
			}
			return err
		})
	}
}

// tolerance asks the cluster how many more nodes may fail.
func (r *replacer) tolerance() int {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	n, err := r.any(r.up()).Process().Tolerance(ctx)
	if err != nil {
		return 0
	}
	return n
}

// fail stops a member, if the cluster says that it tolerates this. Some of them lose their disk.
func (r *replacer) fail() string {
	if r.tolerance() < 1 {
		return ""
	}
	n := r.any(r.up())
	lost := r.rng.IntN(2) == 0 && r.mayLose(n)
	n.PowerOff()
	if lost {
		n.Wipe()
	}
	r.dead[n.index] = lost
	return fmt.Sprintf("a failure: node %d, disk lost: %v", n.index, lost)
}

// mayLose reports whether a machine may come back without its disk. There is one exception: the first machine
// of a cluster that began with it has no other node in its --initial-cluster to ask. It would create another
// store, and end when it hears from the others.
func (r *replacer) mayLose(n *Node) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.c.opt.Nodes > 1 || r.later[n.index] || n.index > 1
}

// comeBack starts a member that is down. A member that has lost its disk is refused.
func (r *replacer) comeBack() string {
	for i, lost := range r.dead {
		if lost {
			r.startWithoutDisk(r.c.Node(i))
			r.c.Kill(i)
			return fmt.Sprintf("a start without disk: node %d", i)
		}
		r.restart(i)
		delete(r.dead, i)
		return fmt.Sprintf("a return: node %d", i)
	}
	return ""
}

// startWithoutDisk starts a member that has lost its disk. The member ends with an error, or waits for a
// majority that can answer.
func (r *replacer) startWithoutDisk(n *Node) {
	if err := n.RestartToFail(30 * time.Second); err != nil {
		return
	}
	select {
	case <-n.Process().Ready():
		r.t.Errorf("seed %d: node %d lost its disk and serves", r.c.opt.Seed, n.index)
	default:
	}
}

func (r *replacer) restart(i int) {
	r.c.Restart(i)
	r.c.AwaitReady(30 * time.Second)
}

// memberRemove removes a member through one that serves, with retries. It reports whether the cluster has
// agreed.
func (r *replacer) memberRemove(n *Node) bool {
	n.mu.Lock()
	was := n.mayEnd
	n.mayEnd = true // its process ends
	n.mu.Unlock()
	for try := 0; ; try++ {
		up := r.up()
		if n.Up() {
			up = append(up, n)
		}
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		_, err := r.any(up).Process().Cluster().MemberRemove(ctx, &pb.MemberRemoveRequest{ID: uint64(n.id)})
		cancel()
		r.c.Logf("member remove %d: %v", n.index, err)
		if err == nil || try > 0 && errors.Is(err, rpctypes.ErrGRPCMemberNotFound) {
			return true
		}
		switch refused := status.Code(err) == codes.FailedPrecondition; {
		case !refused && try > 60:
			r.t.Errorf("seed %d: node %d does not get out: %v", r.c.opt.Seed, n.index, err)
			return false
		case refused:
			if try > 0 { // an earlier try was accepted and is not complete: take it back
				r.c.SetState(r.any(r.up()).index, n.index, pontoonpb.NodeState_NODE_UP)
			}
			n.mu.Lock()
			n.mayEnd = was
			n.mu.Unlock()
			return false
		}
		time.Sleep(time.Second)
	}
}

// memberAdd adds a member and starts it: on a new machine if i is 0, else at the address of a removed one.
func (r *replacer) memberAdd(i int) {
	if i == 0 {
		i = r.c.Size() + 1
	}
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	if _, err := r.any(r.up()).Process().Cluster().MemberAdd(ctx, &pb.MemberAddRequest{PeerURLs: []string{peerURL(i)}}); err != nil {
		r.t.Errorf("seed %d: adding node %d: %v", r.c.opt.Seed, i, err)
		return
	}
	r.mu.Lock()
	r.later[i] = true
	r.mu.Unlock()
	if i <= r.c.Size() {
		n := r.c.Node(i)
		n.Wipe()
		if err := n.boot(false); err != nil {
			r.t.Errorf("seed %d: node %d does not start: %v", r.c.opt.Seed, i, err)
		}
		n.mu.Lock()
		n.mayEnd = false
		n.mu.Unlock()
	} else {
		n := r.c.newNode(i)
		if err := n.boot(false); err != nil {
			r.t.Errorf("seed %d: node %d does not start: %v", r.c.opt.Seed, i, err)
			return
		}
		r.c.add(n)
	}
	r.c.AwaitReady(30 * time.Second)
}

// destroy ends a machine that is no longer a member.
func (r *replacer) destroy(n *Node) {
	n.Kill()
	n.Wipe()
	delete(r.dead, n.index)
}

// exchange replaces a member that serves, by a new machine or by one at the same address.
func (r *replacer) exchange() string {
	n := r.any(r.up())
	first := len(r.up()) == 1 || len(r.c.staying()) < replaceMost && r.rng.IntN(2) == 0
	if first {
		r.memberAdd(0)
	}
	if !r.memberRemove(n) {
		return fmt.Sprintf("a refused exchange: node %d", n.index)
	}
	r.destroy(n)
	if !first {
		r.check("a removal")
		r.memberAdd(n.index * r.rng.IntN(2))
	}
	return fmt.Sprintf("an exchange: node %d, the new one came first: %v", n.index, first)
}

// replaceDead replaces a member that is down, at its address.
func (r *replacer) replaceDead() string {
	for i := range r.dead {
		n := r.c.Node(i)
		if !r.memberRemove(n) {
			return fmt.Sprintf("a refused replacement: node %d", i)
		}
		r.destroy(n)
		r.memberAdd(i)
		return fmt.Sprintf("a replacement: node %d", i)
	}
	return ""
}

func (r *replacer) add() string {
	if len(r.c.staying()) >= replaceMost {
		return ""
	}
	r.memberAdd(0)
	return "one more: " + strconv.Itoa(r.c.Size())
}

func (r *replacer) remove() string {
	n := r.any(r.up())
	if !r.memberRemove(n) {
		return fmt.Sprintf("a refused removal: node %d", n.index)
	}
	r.destroy(n)
	return fmt.Sprintf("one less: node %d", n.index)
}

// neverStarted adds a member, does not start it, and removes it.
func (r *replacer) neverStarted() string {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	for range 2 { // its address can be used again at once
		s := r.any(r.up()).Process().Cluster()
		m, err := s.MemberAdd(ctx, &pb.MemberAddRequest{PeerURLs: []string{peerURL(98)}})
		if err == nil {
			_, err = s.MemberRemove(ctx, &pb.MemberRemoveRequest{ID: m.Member.ID})
		}
		if err != nil {
			r.t.Errorf("seed %d: a member that never comes: %v", r.c.opt.Seed, err)
		}
	}
	return "a member that never came"
}

// blackout cuts the power of all members. As many lose their disks as the cluster said it would tolerate. Or
// most lose them, are refused, and then get their old disks back.
func (r *replacer) blackout() string {
	up, tolerance := r.up(), r.tolerance()
	most := r.rng.IntN(3) == 0 && len(up) > 1
	lose := r.rng.IntN(tolerance + 1)
	if most {
		lose = len(up) - 1
	}
	var putBack []func()
	r.rng.Shuffle(len(up), func(i, j int) { up[i], up[j] = up[j], up[i] })
	// One member at an address of the first --initial-cluster keeps its disk. Otherwise no other node could
	// be asked, as with etcd.
	slices.SortStableFunc(up, func(a, b *Node) int { return cmp.Compare(b2i(a.index <= r.c.opt.Nodes), b2i(b.index <= r.c.opt.Nodes)) })
	if up[len(up)-1].index > r.c.opt.Nodes {
		lose = 0
	}
	for i, n := range up {
		n.PowerOff()
		if i < lose {
			putBack = append(putBack, n.Wipe())
		}
	}
	var wg sync.WaitGroup
	for i, n := range up {
		wg.Go(func() {
			time.Sleep(time.Duration(i) * time.Second)
			if i >= lose {
				n.Restart()
			} else {
				r.startWithoutDisk(n)
			}
		})
	}
	wg.Wait()
	for i, n := range up[:lose] {
		n.Kill()
		if most {
			putBack[i]()
			n.Restart()
		} else {
			r.dead[n.index] = true
		}
	}
	r.c.AwaitReady(30 * time.Second)
	return fmt.Sprintf("a blackout: of %d, %d lost their disks, for good: %v", len(up), lose, !most)
}

func b2i(b bool) int {
	if b {
		return 1
	}
	return 0
}

// TestRemovalRightAfterCrash: a new placement leader waits for reports, and gossip lists a dead member as alive for a
// while. Together, these waits must fit into etcdctl's default timeout, less the router's margin.
func TestRemovalRightAfterCrash(t *testing.T) {
	for _, uptime := range []time.Duration{0, 500 * time.Millisecond, time.Second, 1500 * time.Millisecond} { // one report interval
		for dead := 1; dead <= 3; dead++ {
			t.Run(fmt.Sprintf("node %d after %v", dead, uptime), func(t *testing.T) {
				seeds(t, func(t *testing.T, seed uint64) {
					c, other := New(t, Options{Seed: seed, Splits: -1}), dead%3+1
					time.Sleep(uptime)
					c.Kill(dead)
					mustPut(t, c, other, "k", "0")
					ctx, cancel := context.WithTimeout(t.Context(), 4500*time.Millisecond)
					defer cancel()
					if err := c.Node(other).Process().RemoveMember(ctx, c.Node(dead).id); err != nil {
						t.Fatalf("member remove: %v", err)
					}
				})
			})
		}
	}
}

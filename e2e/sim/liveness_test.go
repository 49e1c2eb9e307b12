package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/e2e/history"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// anySize draws a cluster of 1 to 9 nodes.
func anySize(seed uint64) Options {
	rng := rand.New(rand.NewPCG(seed, 24))
	return Options{
		Seed: seed, Nodes: 1 + rng.IntN(9), Splits: 5,
		Replicas: []int{-1, 0}[rng.IntN(2)],
		Policy:   []node.LeaderPolicy{node.LeadersGathered, node.LeadersSpread}[rng.IntN(2)],
		Proof:    []node.SequencerProof{node.ProofQuorum, node.ProofLease}[rng.IntN(2)],
	}
}

// TestLiveness injects one lasting fault into a cluster of 1 to 9 nodes. Ten seconds later, while the fault
// lasts, every node that is connected to a quorum completes puts, lists, leases, watches and snapshots at the
// first attempt. That includes the nodes that etcd would keep serving. Then the history is verified.
func TestLiveness(t *testing.T) {
	for _, name := range []string{"links", "node", "slow"} {
		t.Run(name, func(t *testing.T) {
			seeds(t, func(t *testing.T, seed uint64) {
				c := New(t, anySize(seed))
				n := &nemesis{c: c, rng: rand.New(rand.NewPCG(seed, 2))}
				w := c.StartClients(ClientOptions{Clients: 3, Think: 300 * time.Millisecond})
				time.Sleep(n.between(time.Second, 4*time.Second))
				victim, undo, out, slow := n.victim(), func() {}, []int{}, false
				switch {
				case name == "slow":
					undo, slow = n.slowNode(victim), true
				case c.Size() < 3: // no quorum would be left
				case name == "links":
					n.cutLinks(victim)
				default:
					undo = []func(int) func(){n.kill, n.isolate, n.cutOneWay}[n.rng.IntN(3)](victim)
					out = append(out, victim)
					if second := victim%c.Size() + 1; c.Size() >= 5 && c.opt.Replicas < 0 { // five replicas
						c.Kill(second)
						out = append(out, second)
					}
				}
				time.Sleep(10 * time.Second) // covers the pauses under "Failover"
				var wg sync.WaitGroup
				for i := 1; i <= c.Size(); i++ {
					if !slices.Contains(out, i) {
						wg.Go(func() { c.checkServes(w, i, slow) })
					}
				}
				wg.Wait()
				undo()
				c.Heal()
				c.Verify(w)
			})
		})
	}
}

// cutLinks cuts a link of a node and sometimes more links, each in one or both directions. Any two nodes stay
// connected through at most one other.
func (n *nemesis) cutLinks(first int) {
	size, cut := n.c.Size(), map[[2]int]bool{}
	linked := func(i, j int) bool { return !cut[[2]int{min(i, j), max(i, j)}] }
	connected := func() bool {
		for pair := range cut {
			relays := 0
			for k := 1; k <= size; k++ {
				if linked(pair[0], k) && linked(k, pair[1]) {
					relays++
				}
			}
			if relays == 0 {
				return false
			}
		}
		return true
	}
	for range 1 + n.rng.IntN(2)*n.rng.IntN(2*size) {
		i, j := first, (first+n.rng.IntN(size-1))%size+1
		first = 1 + n.rng.IntN(size)
		if !linked(i, j) {
			continue
		}
		pair := [2]int{min(i, j), max(i, j)}
		if cut[pair] = true; !connected() {
			delete(cut, pair)
			continue
		}
		directions := n.rng.IntN(3)
		if directions != 0 {
			n.c.Cut(i, j)
		}
		if directions != 1 {
			n.c.Cut(j, i)
		}
	}
}

// checkServes fails the test unless node i serves every kind of request, for every range. With a slow node in
// the cluster, requests that take many round trips get more time.
func (c *Cluster) checkServes(w *Clients, i int, slow bool) {
	within := 5 * time.Second
	if slow {
		within = time.Minute
	}
	for _, op := range []operation{
		{"watched puts", func(ctx context.Context, _ *node.Node) error { return c.watchedPuts(ctx, w, i) }},
		{"list", func(ctx context.Context, p *node.Node) error {
			return errorOf(p.KV().Range(ctx, &pb.RangeRequest{Key: []byte(keysStart), RangeEnd: []byte(keysEnd)}))
		}},
		{"lease", useLease},
		{"snapshot", saveSnapshot},
	} {
		c.run(i, op, within)
	}
}

// watchAll returns the request for a watch of all keys of the workload.
func watchAll() *pb.WatchRequest {
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{
		CreateRequest: &pb.WatchCreateRequest{Key: []byte(keysStart), RangeEnd: []byte(keysEnd)},
	}}
}

// watchedPuts puts a key of each range through node i, and waits until a watch there has seen them all.
func (c *Cluster) watchedPuts(ctx context.Context, w *Clients, i int) error {
	s, err := c.Node(i).Watch(ctx)
	if err != nil {
		return err
	}
	defer s.Close()
	next := func() (*pb.WatchResponse, error) {
		select {
		case r := <-s.Responses:
			return r, nil
		case <-s.Done():
			return nil, fmt.Errorf("the watch ended: %w", s.Err())
		}
	}
	s.reqs <- watchAll()
	if _, err := next(); err != nil {
		return err
	}
	cl, missing := w.client(100+i), []string{}
	cl.node = i
	for k := range Keys {
		if k > 0 && c.RangeOf(k) == c.RangeOf(k-1) {
			continue
		}
		op := history.Op{Client: cl.id, Kind: history.Put, Key: Key(k), Value: cl.value()}
		if err := cl.record(ctx, op, cl.put); err != nil {
			return fmt.Errorf("put of %s: %w", op.Key, err)
		}
		missing = append(missing, op.Value)
	}
	for len(missing) > 0 {
		r, err := next()
		if err != nil {
			return err
		}
		for _, ev := range r.Events {
			missing = slices.DeleteFunc(missing, func(v string) bool { return v == string(ev.Kv.Value) })
		}
	}
	return nil
}

// useLease grants a lease, attaches a key, looks it up and revokes it.
func useLease(ctx context.Context, p *node.Node) error {
	lease, err := p.Lease().LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 600})
	if err != nil {
		return err
	}
	if _, err := p.KV().Put(ctx, &pb.PutRequest{Key: []byte("leased/" + p.ID().String()), Lease: lease.ID}); err != nil {
		return err
	}
	ttl, err := p.Lease().LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: lease.ID, Keys: true})
	if err != nil || len(ttl.Keys) != 1 {
		return errors.Join(err, fmt.Errorf("the lease has the keys %q", ttl.GetKeys()))
	}
	return errorOf(p.Lease().LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: lease.ID}))
}

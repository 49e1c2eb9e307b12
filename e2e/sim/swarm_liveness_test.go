package sim

// This file has the liveness checks of TestSwarm. They learn the truth from the Raft checker and from the faults that
// the test has injected, never from the cluster's own reports.

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/e2e/history"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

const (
	// servedWithin limits the wait for anything that a client notices, once the faults have stopped changing.
	servedWithin = ProgressWithin
	// repairedWithin limits the wait for background work. No guarantee bounds that, so the limit only detects a hang.
	repairedWithin = 3 * time.Minute
)

// expect retries check until it succeeds, and fails the test if that takes too long. Any goroutine may call it.
func (r *swarmRun) expect(within time.Duration, what string, check func(context.Context) error) {
	began := time.Now()
	for !r.c.t.Failed() {
		ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
		err := check(ctx)
		cancel()
		took := time.Since(began)
		if err == nil {
			if took > 2*time.Second {
				r.c.Logf("%s after %v", what, took)
			}
			return
		}
		if took > within {
			r.errorf("expected within %v: %s: %v", within, what, err)
		}
		time.Sleep(min(50*time.Millisecond+took/4, time.Second))
	}
}

// reachable says what can be served while some nodes are out of reach.
type reachable struct {
	c       *Cluster
	out     []ids.NodeID
	initial []*ids.Descriptor // the ranges when the nodes failed
	doubt   *doubt            // nil: no key is in doubt
}

func (c *Cluster) without(out ...ids.NodeID) reachable {
	return reachable{c, out, c.raft.ranges(), nil}
}

func (v reachable) nodes() []*Node {
	return slices.DeleteFunc(v.c.staying(), func(n *Node) bool { return slices.Contains(v.out, n.id) })
}

// failing returns the nodes that are out of reach, except those that are being decommissioned.
func (v reachable) failing() []*Node {
	return slices.DeleteFunc(v.c.staying(), func(n *Node) bool { return !slices.Contains(v.out, n.id) })
}

// spare returns how many more voters a range can lose: at least, and at most. They differ during a replica change.
func (v reachable) spare(d *ids.Descriptor) (least, most int) {
	voters, changing := 0, 0
	for _, replica := range d.Replicas {
		switch {
		case replica.Learner || replica.Leaving:
			changing++
		case !slices.Contains(v.out, replica.Node):
			voters++
		}
	}
	spare := voters - (len(d.Replicas)-changing)/2 - 1
	return spare - changing, spare + changing
}

// serves reports whether the placement group and the ranges of a span certainly have quorum: "a range is available while
// a majority of its replicas is". A range that is frozen for a merge also needs its left neighbor, whose log decides it.
func (v reachable) serves(span ids.Span) bool {
	if len(v.out) == 0 {
		return true
	}
	ranges := slices.Concat(v.initial, v.c.raft.ranges())
	return !slices.ContainsFunc(ranges, func(d *ids.Descriptor) bool {
		least, _ := v.spare(d)
		absorbs := func(o *ids.Descriptor) bool {
			return o.Frozen != nil && o.Span.Overlaps(span) && bytes.Equal(o.Span.Start, d.Span.End)
		}
		return least < 0 && (d.ID == ids.PlacementRange || d.Span.Overlaps(span) || slices.ContainsFunc(ranges, absorbs))
	})
}

func (v reachable) hasSequencer() bool { return v.serves(ids.Span{}) }

// servesKeys is serves for keys that must not be in doubt either.
func (v reachable) servesKeys(s history.Span) bool {
	return v.serves(addressed(s)) && (v.doubt == nil || !v.doubt.overlaps(v, addressed(s)))
}

func addressed(s history.Span) ids.Span { return ids.UserSpan([]byte(s.Key), []byte(s.End)) }

func (v reachable) servesLease(id int64, keys ...string) bool {
	return v.serves(ids.Span{Start: ids.LeaseKey(id), End: ids.Next(ids.LeaseKey(id))}) &&
		!slices.ContainsFunc(keys, func(key string) bool { return !v.servesKeys(history.Span{Key: key}) })
}

// lost returns the ranges that certainly lack quorum.
func (v reachable) lost() (ranges []ids.RangeID) {
	for _, d := range v.c.raft.ranges() {
		if _, most := v.spare(d); most < 0 {
			ranges = append(ranges, d.ID)
		}
	}
	return ranges
}

// checkServed checks that each node serves each range with quorum, and that its lasting watchers get their events.
func (r *swarmRun) checkServed(v reachable) {
	var wg sync.WaitGroup
	for _, all := range r.keysByRange() {
		served := func(n *Node, what string, request func(keys []string) any) (keys []string, revision int64) {
			r.expect(servedWithin, fmt.Sprintf("node %d %s %s", n.index, what, all), func(ctx context.Context) error {
				keys = slices.DeleteFunc(slices.Clone(all), func(key string) bool { return !v.servesKeys(history.Span{Key: key}) })
				if len(keys) == 0 {
					return nil
				}
				e := r.send(ctx, n, request(keys))
				revision = e.revision
				return e.err
			})
			return keys, revision
		}
		for _, n := range v.nodes() {
			wg.Go(func() { served(n, "reads", func(keys []string) any { return &pb.RangeRequest{Key: []byte(keys[0])} }) })
		}
		writer := oneOf(r.rng, v.nodes()...)
		wg.Go(func() {
			keys, revision := served(writer, "writes", func(keys []string) any {
				txn := &pb.TxnRequest{}
				for _, key := range keys {
					txn.Success = append(txn.Success, asRequestOp(r.newPut(key, 0)))
				}
				return txn
			})
			r.expect(servedWithin, "the watchers get their events", func(context.Context) error { return r.watched(v, keys, revision) })
		})
	}
	wg.Wait()
}

// keysByRange groups Key(0) to Key(Keys-1) by their current ranges.
func (r *swarmRun) keysByRange() (groups [][]string) {
	for _, d := range r.c.raft.ranges() {
		var keys []string
		for i := range Keys {
			if d.ID != ids.PlacementRange && d.Span.Contains(ids.UserKey([]byte(Key(i)))) {
				keys = append(keys, Key(i))
			}
		}
		if len(keys) > 0 {
			groups = append(groups, keys)
		}
	}
	return groups
}

// watched returns nil if a put of some keys has reached all lasting watchers that can be served.
// The other watchers stall and reconnect on purpose, so only checkHistory checks them.
func (r *swarmRun) watched(v reachable, keys []string, revision int64) error {
	for _, u := range r.watchers.streams {
		s := u.status.Load()
		if !u.lasting || s == nil || !slices.Contains(v.nodes(), r.c.Node(s.node)) {
			continue
		}
		for _, w := range s.watchers {
			if w.position < revision && slices.ContainsFunc(keys, w.Covers) && v.servesKeys(w.Span) {
				return fmt.Errorf("the watcher of %q on node %d is at revision %d, and lacks %d", w.Span, s.node, w.position, revision)
			}
		}
	}
	return nil
}

// checkOutageReported checks that status names the unreachable nodes and the ranges without quorum, and that probes
// fail if nothing can be served.
func (r *swarmRun) checkOutageReported(v reachable, n *Node) {
	r.expect(servedWithin, fmt.Sprintf("node %d reports the outage", n.index), func(context.Context) error {
		ctx, lost := context.Background(), v.lost() // these requests have their own timeouts
		if slices.Contains(lost, ids.PlacementRange) && r.at(n).probe(ctx, "/health") == nil {
			return errors.New("it is healthy without a sequencer")
		}
		if !v.hasSequencer() {
			return nil // the leader of the placement group compiles the status
		}
		o, err := r.at(n).admin().Overview(ctx, &pontoonpb.OverviewRequest{})
		if err != nil {
			return err
		}
		silent := v.failing()
		for _, p := range o.Problems {
			silent = slices.DeleteFunc(silent, func(n *Node) bool { return p.Node == uint64(n.id) })
			lost = slices.DeleteFunc(lost, func(id ids.RangeID) bool { return p.Severe && slices.Contains(p.Ranges, uint64(id)) })
		}
		if len(silent)+len(lost) > 0 {
			return fmt.Errorf("status omits %d unreachable nodes, and the lost ranges %v: %v", len(silent), lost, o.Problems)
		}
		return nil
	})
}

// noStrays returns nil if no node runs a replica that its range has removed.
func (r *swarmRun) noStrays(context.Context) (err error) {
	for _, n := range r.c.staying() {
		err = errors.Join(err, n.run(func(p *node.Node) error {
			for _, s := range p.Statuses() {
				if r.findRange(func(d *ids.Descriptor) bool { return d.ID == s.Descriptor.ID && slices.Contains(replicaNodes(d), n.id) }) == nil {
					return fmt.Errorf("node %d runs %v", n.index, s.Descriptor)
				}
			}
			return nil
		}))
	}
	return err
}

// converged returns nil if the directory has the true descriptors, each range is fully replicated, and each node runs
// exactly the replicas that they list.
func (r *swarmRun) converged(context.Context) error {
	members, truth := r.c.staying(), r.c.raft.ranges()
	want := r.opt.Replicas
	if len(members) < want {
		want = (len(members)-1)/2*2 + 1 // a joined node does not make an even number of replicas
	}
	listed := map[ids.NodeID][]ids.RangeID{}
	err := r.c.eachRange(members[0].index, func(d *ids.Descriptor) error {
		if len(d.Replicas) != d.Voters() || d.ID != ids.PlacementRange && d.Voters() < want || d.Frozen != nil {
			return fmt.Errorf("%v has the replicas %v", d, d.Replicas)
		}
		if !slices.ContainsFunc(truth, func(t *ids.Descriptor) bool { return t.ID == d.ID && t.Generation <= d.Generation }) {
			return fmt.Errorf("the directory has the outdated %v", d)
		}
		for _, replica := range d.Replicas {
			listed[replica.Node] = append(listed[replica.Node], d.ID)
		}
		return nil
	})
	if err != nil {
		return err
	}
	for _, n := range members {
		var running []ids.RangeID
		if p := n.Process(); p != nil {
			for _, s := range p.Statuses() {
				if !s.Raft.Stopped {
					running = append(running, s.Descriptor.ID)
				}
			}
		}
		want := slices.DeleteFunc(listed[n.id], func(id ids.RangeID) bool { return id == ids.PlacementRange })
		slices.Sort(running)
		if slices.Sort(want); !slices.Equal(running, want) {
			return fmt.Errorf("node %d runs replicas of the ranges %v, but the directory lists %v", n.index, running, want)
		}
	}
	return nil
}

// healthy returns nil if all nodes pass their probes and agree on the leader, and status reports no problem and the
// true fault tolerance.
func (r *swarmRun) healthy(ctx context.Context) error {
	o, err := r.at(r.anyNode()).admin().Overview(ctx, &pontoonpb.OverviewRequest{})
	if err != nil {
		return err
	}
	tolerated := r.c.Size()
	for _, d := range r.c.raft.ranges() {
		tolerated = min(tolerated, (d.Voters()-1)/2)
	}
	for _, p := range o.Problems {
		if p.Kind != "no-node-may-fail" || tolerated > 0 {
			return fmt.Errorf("status reports %v", p)
		}
	}
	if int(o.MayFail) != tolerated {
		return fmt.Errorf("status says that %d nodes may fail, but %d may", o.MayFail, tolerated)
	}
	for _, n := range r.c.staying() {
		s, err := r.at(n).maintenance().Status(ctx, &pb.StatusRequest{})
		if err == nil && (s.Leader != o.Leader || len(s.Errors) > 0) {
			err = fmt.Errorf("the leader is %d, but node %d has the status %v", o.Leader, n.index, s)
		}
		if err := errors.Join(err, r.at(n).probe(ctx, "/health"), r.at(n).probe(ctx, "/readyz")); err != nil {
			return err
		}
	}
	return nil
}

// txnRecordsOn counts the locks and the transaction outcomes that some nodes store.
func txnRecordsOn(ctx context.Context, nodes []*Node) (locks, outcomes int, err error) {
	for _, n := range nodes {
		counts, err := call(ctx, n, func(_ context.Context, p *node.Node) (counts [2]int, err error) {
			counts[0], counts[1], err = p.TxnRecords()
			return counts, err
		})
		if err != nil {
			return 0, 0, err
		}
		locks, outcomes = locks+counts[0], outcomes+counts[1]
	}
	return locks, outcomes, nil
}

package sim

// This file has the workloads of TestSwarm that target the commit protocol. The ledger checks their results.

import (
	"context"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// drawTransactions adds each of the workloads and faults for batched transactions with the given odds.
func (s *swarm) drawTransactions(odds float64) {
	rng := rand.New(rand.NewPCG(s.opt.Seed, 76))
	enable := func(feature string) { s.use(feature, "shared-batches") }
	if rng.Float64() < odds || s.on["recovery"] || s.on["staggered-images"] {
		enable("chains")
		s.opt.Splits = max(s.opt.Splits, 3)
	}
	if s.on["chains"] && s.opt.Seed%2 == 0 {
		s.use("rival-batches")
	}
	if !s.allows("applications") {
		return // the rest needs ranges that keep their bounds
	}
	for _, name := range []string{"comparisons", "range-outages"} {
		if rng.Float64() < odds {
			enable(name)
			s.episodes = slices.Insert(s.episodes, rng.IntN(len(s.episodes)+1), name)
		}
	}
	if rng.Float64() < 2*odds && s.opt.Nodes >= 3 && !s.on["destruction"] && !s.on["lost-anchor"] {
		enable(oneOf(rng, "lost-neighbor", "lost-placement"))
	}
}

// createFiles acts like a metadata store. It reads a directory in a read-only Txn, which a node without a replica
// forwards, and writes it together with a distant key. In quick succession, that makes ranges delay their Resolves.
func (r *swarmRun) createFiles(ctx context.Context, n *Node, rng *rand.Rand) {
	inode := swarmKey(rng.IntN(swarmKeys / 2))
	for range 3 {
		directory := swarmKey(swarmKeys/2 + rng.IntN(swarmKeys/2))
		r.send(ctx, n, &pb.TxnRequest{Success: []*pb.RequestOp{asRequestOp(&pb.RangeRequest{Key: []byte(directory)})}})
		r.send(ctx, n, &pb.TxnRequest{Success: []*pb.RequestOp{asRequestOp(r.paddedPut(directory, 0)), asRequestOp(r.paddedPut(inode, 0))}})
		r.send(ctx, n, &pb.RangeRequest{Key: []byte(swarmKey(rng.IntN(swarmKeys / 2))), Serializable: true})
	}
}

// chain sends transactions at once, each of which shares a key with the previous one. They can form one batch, but
// rarely have a common range, so the placement group decides. The largest batches exceed its lowered limits.
func (r *swarmRun) chain(ctx context.Context, n *Node, rng *rand.Rand) {
	g := requestSource{r, rng}
	padding := oneOf(rng, 0, 10, 10, 1100, 2500) // a value is staged only if it is longer than its key
	op := func(key string) *pb.RequestOp { return asRequestOp(r.paddedPut(key, padding)) }
	if g.oneIn(5) {
		op = deleteAbsent
	}
	at := g.IntN(swarmKeys)
	r.sendAtOnce(ctx, n, 5+g.IntN(6), func() any {
		from := at
		at = (at + swarmKeys/4 + g.IntN(8)) % swarmKeys
		req := &pb.TxnRequest{Success: []*pb.RequestOp{op(swarmKey(from)), op(swarmKey(at))}}
		if g.oneIn(4) { // its staged values may go unused
			c := g.compare()
			c.RangeEnd = nil
			req.Compare, req.Failure = []*pb.Compare{c}, []*pb.RequestOp{op(swarmKey(at))}
		}
		return req
	})
}

// rivalBatches sends transactions to several nodes at once. They use so many keys that the batches of these nodes have only a few
// in common, and leave out the members that need them.
func (r *swarmRun) rivalBatches(ctx context.Context, _ *Node, rng *rand.Rand) {
	const nodes, each, keys = 3, 8, 32
	g := requestSource{r, rng}
	padding := oneOf(rng, 0, 100)
	put := func(i int) *pb.RequestOp {
		req := r.paddedPut(swarmKey(i%keys*swarmKeys/keys), padding)
		req.PrevKv = true
		return asRequestOp(req)
	}
	var wg sync.WaitGroup
	for range nodes {
		n := oneOf(rng, r.c.staying()...)
		for range each {
			first := g.IntN(keys)
			second := first + 1 + g.IntN(keys-1)
			req := &pb.TxnRequest{Success: []*pb.RequestOp{put(first), put(second)}}
			wg.Go(func() { r.send(ctx, n, req) })
		}
	}
	wg.Wait()
}

func (r *swarmRun) paddedPut(key string, padding int) *pb.PutRequest {
	put := r.newPut(key, 0)
	put.Value = append(put.Value, strings.Repeat(".", padding)...)
	return put
}

// deleteAbsent takes a lock next to a key, but writes nothing. An attempt with only such operations ends with a Finish.
func deleteAbsent(near string) *pb.RequestOp {
	return asRequestOp(&pb.DeleteRangeRequest{Key: []byte(near + "-absent")})
}

// holdAttempt calls start, and blocks the n-th attempt that reaches a point until release is called. It returns that
// attempt's coordinator, or nil if none gets there in time.
func (r *swarmRun) holdAttempt(point string, n int, start func()) (coordinator *Node, release func()) {
	var passed atomic.Int64
	held, released := make(chan ids.NodeID, 1), make(chan struct{})
	defer r.atTxnSteps(func(at string, id ids.Attempt) {
		if at == point && passed.Add(1) == int64(n) {
			held <- id.Node
			<-released
		}
	})()
	start()
	select {
	case id := <-held:
		coordinator = r.c.Node(r.c.indexes([]ids.NodeID{id})[0])
		r.c.Logf("node %d holds an attempt at %s", coordinator.index, point)
	case <-time.After(time.Duration(n) * (50*time.Millisecond + 20*r.opt.Delay)):
	}
	return coordinator, func() { close(released) }
}

// overtakeComparisons replaces the leader of a range in which transactions only compare a key, just before they are
// decided, or splits that key off. The new leader or range lacks their locks, and overwrites the key.
// They must not succeed at any later revision.
func (r *swarmRun) overtakeComparisons() {
	defer r.pause()()
	r.awaitSteps()
	keys := []string{Key(0), Key(Keys / 3), Key(2 * Keys / 3)}
	r.splitAt(keys[1:]...)
	for range 6 {
		r.rng.Shuffle(len(keys), func(i, j int) { keys[i], keys[j] = keys[j], keys[i] })
		r.overtakeComparison(keys[0], keys[1:], r.replaceLeader)
	}
	for i := range 3 {
		r.overtakeComparison(Key(i*Keys/3+1+r.rng.IntN(Keys/3-1)), []string{Key((i + 1) % 3 * Keys / 3), Key((i + 2) % 3 * Keys / 3)}, r.splitOff)
	}
}

// overtakeComparison calls change while transactions that compare a key wait for their decision, and then overwrites the
// key. change returns how much longer that may take, and a function to call afterwards.
func (r *swarmRun) overtakeComparison(compared string, written []string, change func(key string) (time.Duration, func())) {
	ctx, cancel := context.WithTimeout(r.ctx, 5*time.Second)
	defer cancel()
	gateway := r.anyNode()
	revision := r.send(ctx, gateway, r.newPut(compared, 0)).revision
	point, op := "before-commit", func(key string) *pb.RequestOp { return asRequestOp(r.newPut(key, 0)) }
	if r.rng.IntN(3) == 0 {
		point, op = "before-finish", deleteAbsent
	}
	var clients sync.WaitGroup
	defer clients.Wait()
	count := oneOf(r.rng, 1, 8, 8) // the first ones run alone, and the others in a batch
	_, release := r.holdAttempt(point, min(count, 2+r.rng.IntN(2)), func() {
		for i := range count {
			req := &pb.TxnRequest{Success: []*pb.RequestOp{op(written[i%len(written)])}, Compare: []*pb.Compare{{
				Key: []byte(compared), Target: pb.Compare_MOD, TargetUnion: &pb.Compare_ModRevision{ModRevision: revision},
			}}}
			clients.Go(func() { r.send(ctx, gateway, req) })
		}
	})
	defer release()
	delay, finish := change(compared)
	defer finish()
	brief, cancel := context.WithTimeout(ctx, 100*time.Millisecond+20*r.opt.Delay+delay) // the put waits if the locks have survived
	defer cancel()
	r.send(brief, r.anyNode(), r.newPut(compared, 0))
}

func (r *swarmRun) replaceLeader(key string) (delay time.Duration, heal func()) {
	d, heal := r.rangeAt(key), func() {}
	if d == nil || r.c.Leader(d.ID) == 0 {
		return 0, heal
	}
	if leader := r.c.Leader(d.ID); r.rng.IntN(6) == 0 { // it does not learn of its successor
		delay, heal = 2*time.Second, r.muteRange(d.ID, leader)
	} else {
		r.moveLeaderOf(key, leader)
	}
	if r.rng.IntN(6) == 0 { // its successor has no record of the previous leader
		r.moveSequencer(r.anyNode())
	}
	return delay, heal
}

// splitOff starts a split that moves a key to a new range. The split has to wait for the key's locks.
func (r *swarmRun) splitOff(key string) (time.Duration, func()) {
	through := r.anyNode().index
	r.wg.Go(func() { _ = r.c.Split(through, key) })
	time.Sleep(50*time.Millisecond + 20*r.opt.Delay)
	return 0, func() {}
}

// splitAt makes each key the first one of a range.
func (r *swarmRun) splitAt(keys ...string) {
	for _, key := range keys {
		r.expect(repairedWithin, "a range starts at "+key, func(context.Context) error {
			if d := r.rangeAt(key); d != nil && slices.Equal(d.Span.Start, ids.UserKey([]byte(key))) {
				return nil
			}
			return r.c.Split(r.anyNode().index, key)
		})
	}
}

// muteRange drops the Raft messages of one range to and from some nodes.
func (r *swarmRun) muteRange(id ids.RangeID, nodes ...int) (heal func()) {
	set := func(muted ids.RangeID) {
		for _, i := range nodes {
			for _, n := range r.c.all() {
				if n.index != i {
					r.c.net.MuteRange(r.c.Node(i).id, n.id, muted)
					r.c.net.MuteRange(n.id, r.c.Node(i).id, muted)
				}
			}
		}
	}
	r.c.Logf("mute range %d on the nodes %v", id, nodes)
	set(id)
	return func() {
		r.c.Logf("unmute range %d", id)
		set(0)
	}
}

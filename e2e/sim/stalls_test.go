package sim

// These tests change the cluster between the steps of a cross-range Txn.

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/e2e/history"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// stallRig has two ranges without a common node. The first of each range's nodes leads it.
type stallRig struct {
	*Cluster
	trap           trap
	a, x           int
	aNodes, xNodes []int
}

func newStallRig(t *testing.T, noRelay func(int) bool, configure func(*node.Config)) *stallRig {
	r := &stallRig{}
	r.Cluster = New(t, Options{Nodes: 7, Splits: 6, Seed: 1, NoRelay: noRelay, Configure: func(i int, cfg *node.Config) {
		r.trap.configure(i, cfg)
		if manualPlacement(i, cfg); configure != nil {
			configure(cfg)
		}
	}})
	time.Sleep(5 * time.Second) // all nodes learn the enabled features
	r.a, r.x = r.disjointRanges()
	r.aNodes, r.xNodes = r.holders(1, Key(r.a)), r.holders(1, Key(r.x))
	leadKeyOn(r.Cluster, Key(r.a), r.aNodes[0])
	leadKeyOn(r.Cluster, Key(r.x), r.xNodes[0])
	return r
}

// A Txn waits for a lock in a third range when its anchor loses the volatile locks. Watchers of its other ranges must not
// wait with it.
func TestWatcherBesideMovedAnchor(t *testing.T) {
	for name, c := range map[string]struct {
		coordinator func(*stallRig) int
		move        func(*stallRig)
	}{
		"transfer": {func(r *stallRig) int { return r.aNodes[0] }, func(r *stallRig) { leadKeyOn(r.Cluster, Key(r.a), r.aNodes[1]) }},
		"transfer and back": {func(r *stallRig) int { return r.xNodes[2] }, func(r *stallRig) {
			leadKeyOn(r.Cluster, Key(r.a), r.aNodes[1])
			leadKeyOn(r.Cluster, Key(r.a), r.aNodes[0])
		}},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				r := newStallRig(t, nil, nil)
				var others []string
				for i := 1; i < Keys; i += 4 {
					if k := r.RangeOf(i); k != r.RangeOf(r.a) && k != r.RangeOf(r.x) {
						others = append(others, Key(i))
					}
				}
				held := make(chan struct{})
				r.trap.set("before-commit", func(int) { close(held); time.Sleep(4 * time.Second) })
				r.expectPromptEvent(t, time.Second, func() {
					r.wg.Go(func() { _ = putAll(r.Cluster, r.xNodes[0], others[len(others)-1], others[0]) })
					<-held
					r.wg.Go(func() {
						if err := putAll(r.Cluster, c.coordinator(r), Key(r.a), Key(r.x), others[0]); err != nil {
							t.Errorf("the Txn was not retried: %v", err)
						}
					})
					time.Sleep(50 * time.Millisecond)
					c.move(r)
				})
			})
		})
	}
}

// The coordinator is delayed, or cannot reach an anchor that does not know its attempt.
func TestWatcherBesideStalledCoordinator(t *testing.T) {
	direct := func(cfg *node.Config) {
		interceptForwards(cfg, func(transport.Handler) transport.Handler { return rejectForward })
	}
	for name, stall := range map[string]func(r *stallRig, coordinator int){
		"paused": func(r *stallRig, _ int) {
			r.trap.set("before-commit", func(int) { leadKeyOn(r.Cluster, Key(r.a), r.aNodes[1]); time.Sleep(8 * time.Second) })
		},
		"cut off before the Commit": func(r *stallRig, coordinator int) {
			r.trap.set("before-commit", func(int) { r.cutFrom(coordinator, r.aNodes); leadKeyOn(r.Cluster, Key(r.a), r.aNodes[1]) })
		},
		"cut off before the Prepare": func(r *stallRig, coordinator int) { r.cutFrom(coordinator, r.aNodes) },
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				r := newStallRig(t, AllNodes, direct)
				coordinator := slices.DeleteFunc(slices.Clone(r.xNodes[1:]), func(i int) bool { return i == r.Sequencer() })[0]
				r.xNodes[1] = r.xNodes[0] // the watcher's node reaches all others
				r.must(errorOf(r.listAll(coordinator)))
				r.expectPromptEvent(t, 2500*time.Millisecond, func() {
					stall(r, coordinator)
					r.wg.Go(func() { _ = putAll(r.Cluster, coordinator, Key(r.a), Key(r.x)) })
					time.Sleep(200 * time.Millisecond)
				})
			})
		})
	}
}

// expectPromptEvent calls lock, which leaves a Txn's lock on x. A watcher of x and its neighbors must get a later event in time.
func (r *stallRig) expectPromptEvent(t *testing.T, limit time.Duration, lock func()) {
	w := watchOne(r.Cluster, r.xNodes[1], history.Span{Key: Key(r.x), End: Key(r.x) + "0"}, 0)
	lock()
	took := w.awaits(r.Cluster, time.Minute, mustPut(t, r.Cluster, r.xNodes[1], Key(r.x)+"/later", "v"))
	if t.Logf("the event took %v", took); took > limit {
		t.Errorf("a watcher of a healthy range got no event for %v", took)
	}
	r.HealNetwork()
	time.Sleep(10 * time.Second)
}

// A Txn commits, but its coordinator misses the response, and the anchor is rebuilt from a replica without the outcome. One
// participant has applied the Txn. Another has the rebuilt anchor abort it.
func TestTxnIsNotRepeatedAfterRecovery(t *testing.T) {
	bubble(t, func(t *testing.T) {
		r := newStallRig(t, AllNodes, func(cfg *node.Config) {
			interceptForwards(cfg, func(transport.Handler) transport.Handler { return rejectForward })
		})
		c, survivor, lost := r.Cluster, r.aNodes[0], r.aNodes[1:]
		applied, locked := Key(r.x), Key(r.x)+"/y"
		c.must(c.Split(1, locked))
		healthy := slices.DeleteFunc(r.xNodes, func(i int) bool { return i == c.Sequencer() })
		coordinator, leader := healthy[0], healthy[1]
		leadKeyOn(c, Key(r.a), lost[0])
		leadKeyOn(c, applied, leader)
		leadKeyOn(c, locked, leader)
		c.must(errorOf(c.listAll(coordinator)))

		r.trap.set("before-commit", func(int) {
			c.net.MuteRange(c.Node(lost[0]).id, c.Node(survivor).id, RangeID(c.RangeOf(r.a)))
			c.Cut(lost[0], coordinator)
			c.cutFrom(coordinator, []int{survivor, leader})
		})
		done := make(chan error, 1)
		c.wg.Go(func() { done <- putAll(c, coordinator, Key(r.a), applied, locked) })
		<-r.trap.sprung
		time.Sleep(20 * time.Millisecond)
		if v, err := get(c, leader, applied); v == "" {
			t.Fatalf("the Txn has not committed: %v", err)
		}
		c.lose(lost...)
		c.Eventually(time.Minute, "the recovery", func() error {
			report, err := c.recoverWith(t.Context(), c.Sequencer(), &pontoonpb.RecoveryRequest{AllowPartialTxns: true})
			if err == nil && recoveredRange(report, Key(r.a)) == nil {
				err = errors.New("the range is not rebuilt")
			}
			return err
		})
		c.Eventually(time.Minute, "the other lock is released", func() error { return errorOf(get(c, leader, locked)) })
		c.HealNetwork()
		outcome := <-done
		resp, err := c.Node(leader).KV().Range(t.Context(), &pb.RangeRequest{Key: []byte(applied)})
		if c.must(err); firstKV(resp).GetVersion() > 1 {
			t.Errorf("one Txn has written its key %d times, and returned the error %v", firstKV(resp).GetVersion(), outcome)
		}
	})
}

// pausedTxn requires that one key is absent, and puts a and x. The value of x is staged, and has a lease.
type pausedTxn struct {
	*stallRig
	t                     *testing.T
	a, x, compared, value string
	lease, created        int64
	revoked               bool
	background            sync.WaitGroup
}

// moveAway replaces all replicas of a key's range.
func (p *pausedTxn) moveAway(key string) {
	var wanted []ids.NodeID
	old := p.holders(1, key)
	for _, n := range p.all() {
		if !slices.Contains(old, n.index) && len(wanted) < 3 {
			wanted = append(wanted, n.id)
		}
	}
	p.Eventually(time.Minute, "the range moves", func() error {
		d, err := p.Node(1).Process().RangeOf(p.t.Context(), []byte(key))
		if err == nil && !moveToward(p.Node(1), d, wanted) {
			err = errors.New("not yet")
		}
		return err
	})
}

// create puts the compared key, which waits if its lock has survived.
func (p *pausedTxn) create() {
	p.background.Go(func() { p.created = mustPut(p.t, p.Cluster, p.xNodes[1], p.compared, "v") })
	time.Sleep(100 * time.Millisecond)
}

func (p *pausedTxn) transfer(key string) {
	d, err := p.Node(1).Process().RangeOf(p.t.Context(), []byte(key))
	p.must(err)
	nodes := p.holders(1, key)
	leadKeyOn(p.Cluster, key, nodes[(slices.Index(nodes, p.Leader(d.ID))+1)%len(nodes)])
}

func (p *pausedTxn) checkSnapshot() {
	file, err := p.Node(p.xNodes[1]).snapshot(p.t.Context(), rand.New(rand.NewPCG(1, 1)))
	p.must(err)
	db, err := etcdfile.Open(bytes.NewReader(file), int64(len(file)))
	p.must(err)
	values := map[string]string{}
	p.must(db.Versions(func(_ etcdfile.Revision, kv *etcdfile.KeyValue, _ []byte) error {
		values[string(kv.Key)] = string(kv.Value)
		return nil
	}))
	if values[p.a] != values[p.x] {
		p.t.Errorf("the snapshot has values of %d and %d bytes", len(values[p.a]), len(values[p.x]))
	}
}

var betweenSteps = map[string]func(*pausedTxn){
	"participant moves":   func(p *pausedTxn) { p.moveAway(p.x) },
	"anchor moves":        func(p *pausedTxn) { p.moveAway(p.a) },
	"compared moves":      func(p *pausedTxn) { p.moveAway(p.compared); p.create() },
	"compared splits":     func(p *pausedTxn) { _ = p.Split(1, p.compared+"/z"); p.create() },
	"compared splits off": func(p *pausedTxn) { _ = p.Split(1, p.compared); p.create() },
	"successor splits":    func(p *pausedTxn) { p.transfer(p.compared); _ = p.Split(1, p.compared); p.create() },
	"successor merges": func(p *pausedTxn) {
		p.transfer(p.compared)
		p.Align(1, p.compared)
		_ = p.Merge(1, p.compared)
		p.create()
	},
	"anchor splits":      func(p *pausedTxn) { p.transfer(p.a); _ = p.Split(1, p.a) },
	"participant splits": func(p *pausedTxn) { p.transfer(p.x); _ = p.Split(1, p.x) },
	"sequencer is lost": func(p *pausedTxn) {
		defer p.PartitionPlacement(p.Sequencer())()
		time.Sleep(3 * time.Second)
		p.transfer(p.compared)
		p.create()
	},
	"participant restarts": func(p *pausedTxn) {
		for _, i := range p.xNodes {
			p.PowerOff(i)
			p.Restart(i)
		}
	},
	"compaction": func(p *pausedTxn) {
		revision := mustPut(p.t, p.Cluster, 1, p.x+"/other", "v")
		p.must(errorOf(p.Node(1).KV().Compact(p.t.Context(), &pb.CompactionRequest{Revision: revision})))
		time.Sleep(time.Second)
	},
	"revocation": func(p *pausedTxn) {
		p.revoked = true
		p.background.Go(func() {
			p.must(errorOf(p.Node(1).Lease().LeaseRevoke(p.t.Context(), &pb.LeaseRevokeRequest{ID: p.lease})))
		})
		p.transfer(p.a)
	},
	"snapshot": func(p *pausedTxn) { p.background.Go(p.checkSnapshot); time.Sleep(time.Second) },
}

// TestRangesChangeBetweenSteps changes the cluster while a Txn has volatile locks and a staged value.
func TestRangesChangeBetweenSteps(t *testing.T) {
	for name, change := range betweenSteps {
		for _, point := range []string{"before-commit", "committed"} {
			t.Run(name+"/"+point, func(t *testing.T) { bubble(t, func(t *testing.T) { changeAt(t, point, change) }) })
		}
	}
}

func changeAt(t *testing.T, point string, change func(*pausedTxn)) {
	r := newStallRig(t, nil, nil)
	p := &pausedTxn{stallRig: r, t: t, a: Key(r.a) + "/a", x: Key(r.x) + "/x", value: strings.Repeat("staged", 400)}
	for i := 0; p.compared == ""; i++ {
		if k := r.RangeOf(i); k != r.RangeOf(r.a) && k != r.RangeOf(r.x) {
			p.compared = Key(i) + "/c"
		}
	}
	lease, err := r.Node(1).Lease().LeaseGrant(t.Context(), &pb.LeaseGrantRequest{TTL: 3600})
	r.must(err)
	p.lease = lease.ID
	w, leased := watchOne(r.Cluster, r.aNodes[1], history.Span{Key: p.x}, 0), opPut(p.x, p.value)
	leased.GetRequestPut().Lease = p.lease
	r.trap.set(point, func(int) { change(p) })
	resp, err := r.Node(r.aNodes[0]).KV().Txn(t.Context(), &pb.TxnRequest{
		Compare: []*pb.Compare{modIs(p.compared, 0)}, Success: []*pb.RequestOp{opPut(p.a, p.value), leased},
	})
	<-r.trap.sprung
	p.background.Wait()
	time.Sleep(3 * time.Second)
	read := func(key string) *pb.RangeResponse {
		got, err := r.Node(r.aNodes[1]).KV().Range(t.Context(), &pb.RangeRequest{Key: []byte(key)})
		r.must(err)
		return got
	}
	a, x := firstKV(read(p.a)), firstKV(read(p.x))
	events, _, canceled := w.seen()
	t.Logf("succeeded: %t, error: %v, revision %d, events %v, compared key created at %d", resp.GetSucceeded(), err, a.GetModRevision(), events, p.created)
	switch revision := a.GetModRevision(); {
	case err == nil && resp.Succeeded != (a != nil), a.GetVersion() > 1:
		t.Errorf("the response is %v, and the anchor's key is at version %d", resp, a.GetVersion())
	case p.revoked && x != nil:
		t.Error("a key has outlived its lease")
	case !p.revoked && (x.GetModRevision() != revision || !bytes.Equal(x.GetValue(), a.GetValue())):
		t.Errorf("the keys are at revisions %d and %d, and x has %d bytes", revision, x.GetModRevision(), len(x.GetValue()))
	case p.created > 0 && p.created < revision:
		t.Errorf("the Txn found a key absent at revision %d, but it was created at %d", revision, p.created)
	case a != nil && !slices.Contains(events, revision):
		t.Errorf("the watcher has %v, but not %d; canceled: %v", events, revision, canceled)
	}
	r.compareReplicas(1)
}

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
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// roundTrip is the network round trip of TestRoundTrips. Nothing else takes virtual time there, so a request's
// latency divided by it is the number of sequential round trips.
const roundTrip = 20 * time.Millisecond

// trips is a number of sequential round trips at the range's leader, and at another node.
type trips struct{ leader, elsewhere float64 }

// roundTripLimits has the most round trips that a request may take on an idle cluster.
var roundTripLimits = []struct {
	request string
	// colocated: three nodes, all leaders beside the sequencer. spread: the sequencer and the leaders of the
	// request's ranges are on different nodes. five: five replicas and five placement voters, colocated.
	colocated, spread, five trips
	// busy is added beside 24 other clients.
	busy float64
	run  func(*traveller) error
}{
	{"put", trips{1, 2}, trips{2, 3}, trips{2, 3}, 0.5, (*traveller).put},
	{"compare and put", trips{1, 2}, trips{2, 3}, trips{2, 3}, 0.5, (*traveller).compareAndPut},
	{"failed compare", trips{1, 2}, trips{1, 2}, trips{1, 2}, 1, (*traveller).failCompare},
	{"get", trips{1, 1}, trips{1, 2}, trips{1, 1}, 1, (*traveller).get},
	{"read-only Txn", trips{1, 1}, trips{1, 2}, trips{1, 1}, 1, (*traveller).readOnlyTxn},
	{"list of 4 ranges", trips{1, 1}, trips{2, 2}, trips{1, 1}, 1, (*traveller).list},
	{"lease grant", trips{1, 2}, trips{2, 3}, trips{2, 3}, 0.5, (*traveller).grant},
	{"keep-alive", trips{1, 2}, trips{1, 2}, trips{1, 2}, 1, (*traveller).keepAlive},
	{"first leased put", trips{2, 3}, trips{3, 4}, trips{3, 4}, 0.5, (*traveller).leasedPut},
	{"revoke", trips{2, 3}, trips{4, 5}, trips{4, 5}, 0.5, (*traveller).revoke},
	// If leaders are spread, the first node leads the record of these leases, and the second leads their key.
	{"leased put, far key", trips{2, 3}, trips{5, 4}, trips{3, 4}, 0.5, (*traveller).leasedPutFar},
	{"revoke, far key", trips{2, 3}, trips{5, 6}, trips{4, 5}, 0.5, (*traveller).revokeFar},
	{"Txn of 2 ranges", trips{2, 3}, trips{4, 5}, trips{3, 4}, 0.5, (*traveller).txn},
	{"Txn, then a get", trips{3, 5}, trips{7, 6}, trips{4, 6}, 1.5, (*traveller).txnAndGet},
	{"put until its event", trips{1, 2}, trips{3, 4}, trips{2, 3}, 1, (*traveller).putAndAwaitEvent},
}

// roundTripSlack allows for pacing and jitter. It is too small to hide a one-way trip.
const roundTripSlack = 0.3

// TestRoundTrips counts the sequential round trips of each kind of request, idle and busy.
func TestRoundTrips(t *testing.T) {
	longtest.Skip(t)
	for column, layout := range []struct {
		name string
		opt  Options
		// busy is added to that of the rows. Where a write takes two round trips at its leader, a request that
		// must wait for the writes before it waits up to one more.
		busy float64
	}{
		{"colocated", Options{Policy: node.LeadersGathered}, 0},
		{"spread", Options{Policy: node.LeadersSpread}, 0.5},
		{"five", Options{Policy: node.LeadersGathered, Nodes: 5, Replicas: -1}, 1},
	} {
		t.Run(layout.name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				opt := layout.opt
				opt.Seed, opt.Splits, opt.Delay, opt.Jitter, opt.Sync, opt.Drift = 1, 3, roundTrip/2, time.Microsecond, -1, -1
				c := New(t, opt)
				leader, elsewhere := c.placeLeaders()
				for _, load := range []string{"idle", "busy"} {
					if load == "busy" {
						defer c.keepBusy(24)()
					}
					near, far := c.countTrips(leader), c.countTrips(elsewhere)
					for i, row := range roundTripLimits {
						want, slack := []trips{row.colocated, row.spread, row.five}[column], roundTripSlack
						if load == "busy" {
							slack += row.busy + layout.busy
						}
						report := t.Logf
						if near[i] > want.leader+slack || far[i] > want.elsewhere+slack {
							report = t.Errorf
						}
						report("%s, %-20s %5.2f at the leader, %5.2f elsewhere; limits %v + %v",
							load, row.request+":", near[i], far[i], want, slack)
					}
				}
			})
		})
	}
}

// TestRoundTripsWithoutReplica: a read-only Txn takes no more round trips than a get, through a node that lacks its range.
func TestRoundTripsWithoutReplica(t *testing.T) {
	longtest.Skip(t)
	bubble(t, func(t *testing.T) {
		c := New(t, Options{
			Seed: 1, Nodes: 6, Splits: -1, Policy: node.LeadersGathered, Delay: roundTrip / 2, Jitter: time.Microsecond, Sync: -1, Drift: -1,
			Configure: manualPlacement,
		})
		time.Sleep(10 * time.Second)
		d, err := c.Node(1).Process().RangeOf(t.Context(), []byte(Key(0)))
		c.must(err)
		for i := 1; i <= c.Size(); i++ {
			if _, local := d.On(c.Node(i).ID()); local {
				continue
			}
			tr := c.newTraveller(t.Context(), i)
			c.must(tr.get()) // finds the leader
			get := c.medianTrips(tr, "get", (*traveller).get)
			txn := c.medianTrips(tr, "read-only Txn", (*traveller).readOnlyTxn)
			if t.Logf("node %d: get %.2f, read-only Txn %.2f", i, get, txn); txn > get+roundTripSlack {
				t.Errorf("node %d: the Txn takes more round trips than a get", i)
			}
			_ = tr.Close()
		}
	})
}

// placeLeaders waits until the leaders are where the layout wants them. It returns the node that leads the
// first range and the leases, and one that does not.
func (c *Cluster) placeLeaders() (leader, elsewhere int) {
	c.t.Helper()
	c.must(c.Node(1).Process().PutSetting(context.Background(), "balance", []byte(`{"paused": {"leaders": true}}`)))
	time.Sleep(5 * time.Second)
	s := c.Sequencer()
	next := s%c.Size() + 1
	want := map[ids.RangeID]int{ids.SystemRange: s, RangeID(0): s, RangeID(1): s, RangeID(2): s, RangeID(3): s}
	leader, elsewhere = s, next
	if c.opt.Policy == node.LeadersSpread {
		leader, elsewhere = next, next%c.Size()+1
		want[ids.SystemRange], want[RangeID(0)], want[RangeID(2)], want[RangeID(3)] = leader, leader, elsewhere, elsewhere
	}
	c.Eventually(10*time.Second, "leaders in place", func() (err error) {
		for r, i := range want {
			if c.Leader(r) != i {
				c.Transfer(r, i)
				err = fmt.Errorf("node %d does not lead range %d", i, r)
			}
		}
		time.Sleep(10 * roundTrip)
		return err
	})
	return leader, elsewhere
}

// keepBusy starts clients that write and read keys of their own in all ranges, through all nodes.
func (c *Cluster) keepBusy(clients int) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	for i := range clients {
		rng, kv := rand.New(rand.NewPCG(c.opt.Seed, uint64(i))), c.Node(i%c.Size()+1).KV()
		key := []byte(Key(i*Keys/clients) + "/busy")
		wg.Go(func() {
			for clock.Sleep(ctx, time.Duration(rng.Int64N(int64(2*roundTrip)))) {
				err := errors.Join(
					errorOf(kv.Put(ctx, &pb.PutRequest{Key: key})), errorOf(kv.Range(ctx, &pb.RangeRequest{Key: key})))
				if err != nil && ctx.Err() == nil {
					c.t.Errorf("background client %d: %v", i, err)
				}
			}
		})
	}
	return func() { cancel(); wg.Wait() }
}

// tripSamples is the number of requests whose median counts. On a busy cluster, single ones differ by several round trips.
const tripSamples = 9

// countTrips returns the round trips through node i for each row of roundTripLimits.
func (c *Cluster) countTrips(i int) (counts []float64) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	tr := c.newTraveller(ctx, i)
	defer func() { _ = tr.Close() }()
	for sample := range tr.farLeases {
		lease, err := tr.Grant(ctx, 600)
		c.must(err)
		tr.farLeases[sample] = lease.ID
	}
	for _, row := range roundTripLimits {
		counts = append(counts, c.medianTrips(tr, row.request, row.run))
	}
	return counts
}

// medianTrips returns the round trips of one kind of request.
func (c *Cluster) medianTrips(tr *traveller, request string, run func(*traveller) error) float64 {
	c.t.Helper()
	var took []time.Duration
	for tr.sample = range tripSamples {
		// The pause lets the previous request finish its background work, and varies the phase.
		time.Sleep(3*roundTrip + time.Duration(tr.rng.Int64N(int64(roundTrip))))
		began := time.Now()
		if err := run(tr); err != nil {
			c.t.Fatalf("%s: %v", request, err)
		}
		took = append(took, time.Since(began))
	}
	slices.Sort(took)
	return float64(took[tripSamples/2]) / float64(roundTrip)
}

func (c *Cluster) newTraveller(ctx context.Context, through int) *traveller {
	return &traveller{ctx: ctx, Client: c.Client(through, nil), rng: rand.New(rand.NewPCG(c.opt.Seed, 0))}
}

// traveller sends the requests of TestRoundTrips. Later rows use the revision and leases of earlier ones.
type traveller struct {
	*clientv3.Client
	ctx    context.Context
	rng    *rand.Rand
	sample int
	rev    int64
	leases [tripSamples]clientv3.LeaseID
	events clientv3.WatchChan

	farLeases [tripSamples]clientv3.LeaseID // for keys in the last range
}

func (tr *traveller) put() error {
	resp, err := tr.Put(tr.ctx, Key(0), "v")
	if err == nil {
		tr.rev = resp.Header.Revision
	}
	return err
}

// putIf puts the first key if it has the given mod revision, and fails unless the outcome is as expected.
func (tr *traveller) putIf(mod int64, succeeds bool) error {
	resp, err := tr.Txn(tr.ctx).If(clientv3.Compare(clientv3.ModRevision(Key(0)), "=", mod)).
		Then(clientv3.OpPut(Key(0), "v")).Else(clientv3.OpGet(Key(0))).Commit()
	if err != nil {
		return err
	}
	if resp.Succeeded != succeeds {
		return fmt.Errorf("the comparison returned %v", resp.Succeeded)
	}
	tr.rev = resp.Header.Revision
	return nil
}

func (tr *traveller) compareAndPut() error { return tr.putIf(tr.rev, true) }

func (tr *traveller) failCompare() error { return tr.putIf(1, false) }

func (tr *traveller) get() error { return errorOf(tr.Get(tr.ctx, Key(0))) }

func (tr *traveller) readOnlyTxn() error {
	return errorOf(tr.Txn(tr.ctx).Then(clientv3.OpGet(Key(0)), clientv3.OpGet(Key(1))).Commit())
}

func (tr *traveller) list() error { return errorOf(tr.Get(tr.ctx, keysStart, clientv3.WithPrefix())) }

func (tr *traveller) grant() error {
	resp, err := tr.Grant(tr.ctx, 600)
	if err == nil {
		tr.leases[tr.sample] = resp.ID
	}
	return err
}

func (tr *traveller) keepAlive() error {
	return errorOf(tr.KeepAliveOnce(tr.ctx, tr.leases[tr.sample]))
}

func (tr *traveller) leasedPut() error {
	key := fmt.Sprint(Key(0), "/leased/", tr.sample)
	return errorOf(tr.Put(tr.ctx, key, "v", clientv3.WithLease(tr.leases[tr.sample])))
}

func (tr *traveller) revoke() error { return errorOf(tr.Revoke(tr.ctx, tr.leases[tr.sample])) }

func (tr *traveller) leasedPutFar() error {
	key := fmt.Sprint(Key(Keys-1), "/leased/", tr.sample)
	return errorOf(tr.Put(tr.ctx, key, "v", clientv3.WithLease(tr.farLeases[tr.sample])))
}

func (tr *traveller) revokeFar() error { return errorOf(tr.Revoke(tr.ctx, tr.farLeases[tr.sample])) }

func (tr *traveller) txn() error {
	return errorOf(tr.Txn(tr.ctx).Then(clientv3.OpPut(Key(0), "v"), clientv3.OpPut(Key(Keys-1), "v")).Commit())
}

// txnAndGet reads the key outside the anchor's range, which is still locked when the Txn returns.
func (tr *traveller) txnAndGet() error {
	if err := tr.txn(); err != nil {
		return err
	}
	return errorOf(tr.Get(tr.ctx, Key(Keys-1)))
}

// putAndAwaitEvent creates a watch of all ranges in the first sample, which the median ignores.
func (tr *traveller) putAndAwaitEvent() error {
	if tr.events == nil {
		tr.events = tr.Watch(tr.ctx, keysStart, clientv3.WithPrefix(), clientv3.WithCreatedNotify())
		<-tr.events
	}
	if err := tr.put(); err != nil {
		return err
	}
	for resp := range tr.events {
		if n := len(resp.Events); n > 0 && resp.Events[n-1].Kv.ModRevision >= tr.rev {
			return nil
		}
	}
	return errors.New("the watch ended")
}

package sim

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	backups "github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/backup/archive/job"
	"github.com/pontoon-kv/pontoon/backup/archive/store/storetest"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// tenant is a prefix with a quota, as a client of a cluster.
type tenant struct {
	c      *Cluster
	prefix string
}

func (t *tenant) key(i int) []byte { return fmt.Appendf(nil, "%s%03d", t.prefix, i) }

func (t *tenant) put(through, i int) error {
	_, err := t.c.Node(through).
		KV().
		Put(context.Background(), &pb.PutRequest{Key: t.key(i), Value: make([]byte, 100)})
	return err
}

func (t *tenant) delete(through, from, to int) error {
	_, err := t.c.Node(through).
		KV().
		DeleteRange(context.Background(), &pb.DeleteRangeRequest{Key: t.key(from), RangeEnd: t.key(to)})
	return err
}

// both puts two keys in one transaction.
func (t *tenant) both(through, i, j int) error {
	op := func(i int) *pb.RequestOp {
		return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: t.key(i)}}}
	}
	_, err := t.c.Node(through).
		KV().
		Txn(context.Background(), &pb.TxnRequest{Success: []*pb.RequestOp{op(i), op(j)}})
	return err
}

// refuses returns nil if the answer to a request that makes key i is that of a full store. Otherwise it
// deletes the key, so that it is new for the next request.
func (t *tenant) refuses(through, i int, answer error) error {
	if answer == nil {
		t.c.must(t.delete(through, i, i+1))
	}
	return refused(answer)
}

func (c *Cluster) setQuota(q quota.Quota) {
	c.t.Helper()
	c.must(c.Node(1).Process().PutSetting(context.Background(), q.Setting(), q.Value()))
}

// refused returns nil if an error is etcd's answer of a full store.
func refused(err error) error {
	if errors.Is(err, rpctypes.ErrGRPCNoSpace) {
		return nil
	}
	return fmt.Errorf("%v, want %v", err, rpctypes.ErrGRPCNoSpace)
}

// always fails the test if f fails once within a time.
func (c *Cluster) always(during time.Duration, what string, f func() error) {
	c.t.Helper()
	for began := time.Now(); time.Since(began) < during; time.Sleep(200 * time.Millisecond) {
		if err := f(); err != nil {
			c.t.Fatalf("%s, after %v: %v", what, time.Since(began), err)
		}
	}
}

// TestQuotaKeys: a prefix over several ranges has as many keys as it may. It takes no new ones, at any node
// and in any transaction. Changes and deletes go on, and other prefixes notice nothing. That stays so over a
// split and changes of leaders, also of placement. It ends by itself, and not before a twentieth is free.
func TestQuotaKeys(t *testing.T) {
	longtest.Skip(t)
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Seed: 1, Splits: 1, Policy: node.LeadersSpread})
		a, b := &tenant{c, "/a/"}, &tenant{c, "/b/"}
		for i := range 100 {
			c.must(a.put(1+i%3, i))
		}
		c.must(c.Split(1, string(a.key(50))))
		c.setQuota(quota.Quota{Prefix: "/a/", Keys: 100})
		full := func() error {
			for i := 1; i <= 3; i++ {
				err := a.refuses(i, 200, a.put(i, 200))
				if err != nil {
					return fmt.Errorf("a new key at node %d: %w", i, err)
				}
			}
			return nil
		}
		c.Eventually(20*time.Second, "new keys are refused", full)
		rest := func() error {
			return errors.Join(
				full(), a.refuses(2, 201, a.both(2, 10, 201)), a.refuses(2, 202, a.both(2, 60, 202)),
				a.put(2, 10), a.both(3, 10, 60), b.put(1, 0), b.both(2, 1, 2),
			)
		}
		c.always(10*time.Second, "the prefix stays full", rest)
		alarms, err := c.Node(1).Process().Maintenance().Alarm(context.Background(), &pb.AlarmRequest{})
		c.must(err)
		if len(alarms.Alarms) > 0 {
			t.Errorf("there are alarms: %v", alarms.Alarms)
		}

		c.must(c.Split(2, string(a.key(25))))
		c.always(10*time.Second, "it stays full after a split", rest)
		c.Kill(1)
		c.Node(1).Restart()
		c.Eventually(20*time.Second, "all nodes serve again", rest)
		time.Sleep(5 * time.Second) // until node 1 was told of the quota
		c.always(10*time.Second, "it stays full after changes of leaders", rest)

		c.must(a.delete(1, 0, 4))
		c.always(10*time.Second, "at 96 % it is still full", full)
		c.must(a.delete(1, 4, 5))
		c.Eventually(10*time.Second, "at 95 % it takes new keys", func() error { return a.put(1, 200) })
	})
}

// TestQuotaBytes: a prefix has more bytes than it may. Changes go on until it has a tenth more, and deletes
// always. When the history of deleted keys is gone, it takes data again.
func TestQuotaBytes(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := New(
			t,
			Options{Seed: 1, Configure: func(_ int, cfg *node.Config) { cfg.Retention = 5 * time.Second }},
		)
		a, b := &tenant{c, "/a/"}, &tenant{c, "/b/"}
		c.setQuota(quota.Quota{Prefix: "/a/", Bytes: 100_000})
		time.Sleep(10 * time.Second)
		n := 0
		for ; a.put(1, n) == nil; n++ {
			time.Sleep(50 * time.Millisecond) // enforcement lags, and must not overshoot the tenth
		}
		if n < 400 || n > 1200 {
			t.Errorf("it took %d keys of about 150 bytes", n)
		}
		c.must(a.put(1, 0))
		changes := 0
		for ; a.put(1, 0) == nil; changes++ {
			time.Sleep(100 * time.Millisecond)
		}
		if changes < 10 || changes > 1000 {
			t.Errorf("it took %d changes", changes)
		}
		c.must(b.put(1, 0))
		c.must(a.delete(1, 0, 999))
		r, err := c.Node(1).KV().Range(context.Background(), &pb.RangeRequest{Key: []byte("/")})
		c.must(err)
		c.always(5*time.Second, "history counts", func() error { return refused(a.put(1, 0)) })
		_, err = c.Node(1).
			KV().
			Compact(context.Background(), &pb.CompactionRequest{Revision: r.Header.Revision})
		c.must(err)
		c.Eventually(time.Minute, "it takes data again", func() error { return a.put(1, 0) })
	})
}

// TestQuotaBesideBackups: history that only the next backup needs is not charged, but uncompacted history still is.
func TestQuotaBesideBackups(t *testing.T) {
	bubble(t, func(t *testing.T) {
		archive := backups.New(&storetest.Memory{})
		c := New(t, Options{Seed: 1, Nodes: 4, Splits: -1, Configure: func(_ int, cfg *node.Config) { cfg.Archive = archive }})
		a := &tenant{c, "/a/"}
		c.setQuota(quota.Quota{Prefix: "/a/", Bytes: 5000})
		c.must(c.set(1, job.ScheduleSetting(place, &job.Schedule{Since: time.Now(), Every: time.Hour, Full: time.Hour, HoldMax: 2 * time.Hour})))
		c.must(c.set(1, job.RequestSetting(place, &job.Request{ID: 1})))
		time.Sleep(15 * time.Second)
		for range 2 {
			c.Eventually(30*time.Second, "history fills the quota", func() error { return refused(a.put(4, 0)) })
			r, err := c.Node(1).KV().Range(t.Context(), &pb.RangeRequest{Key: []byte("/")})
			c.must(err)
			_, err = c.Node(1).KV().Compact(t.Context(), &pb.CompactionRequest{Revision: r.Header.Revision})
			c.must(err)
			c.Eventually(15*time.Second, "the compaction frees it", func() error { return a.put(4, 0) })
		}
	})
}

// TestQuotaReads: gets, lists and Txns through all nodes share one limit, which leaves writes and other prefixes alone.
func TestQuotaReads(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Seed: 1, Nodes: 4, Splits: -1})
		c.setQuota(quota.Quota{Prefix: "/a/", Reads: 20})
		time.Sleep(8 * time.Second)
		rate := func(do func(i int) error) float64 {
			began := time.Now()
			for i := range 120 {
				c.must(do(i))
			}
			return 120 / time.Since(began).Seconds()
		}
		reads := func(prefix string) float64 {
			return rate(func(i int) (err error) {
				kv, r := c.Node(1+i%4).KV(), &pb.RangeRequest{Key: []byte(prefix)}
				if i%3 == 0 {
					_, err = kv.Txn(t.Context(), &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: r}}}})
					return err
				} else if i%3 == 1 {
					r.RangeEnd = []byte(prefix + "z")
				}
				_, err = kv.Range(t.Context(), r)
				return err
			})
		}
		limited, other, writes := reads("/a/"), reads("/b/"), rate(func(i int) error { return (&tenant{c, "/a/"}).put(1, i) })
		if limited < 10 || limited > 25 || other < 100 || writes < 50 {
			t.Errorf("per second: %.0f limited reads, %.0f other reads, %.0f writes", limited, other, writes)
		}
	})
}

// TestRateOfNewClients: clients that wait for each response get the whole rate within half a second, on one node or on
// all. They exceed it only briefly.
func TestRateOfNewClients(t *testing.T) {
	bubble(t, func(t *testing.T) {
		const limit = 40
		c := New(t, Options{Seed: 1, Nodes: 4, Splits: -1})
		c.setQuota(quota.Quota{Prefix: "/a/", Reads: limit})
		for _, nodes := range []int{1, 4} {
			time.Sleep(8 * time.Second)
			var served atomic.Int64
			var wg sync.WaitGroup
			ctx, stop := context.WithCancel(t.Context())
			for i := range nodes {
				wg.Go(func() {
					for errorOf(c.Node(4-i).KV().Range(ctx, &pb.RangeRequest{Key: []byte("/a/")})) == nil {
						served.Add(1)
					}
				})
			}
			time.Sleep(500 * time.Millisecond)
			for i, most := range []float64{2.2, 1.3, 1.2, 1.2} {
				served.Store(0)
				time.Sleep(2 * time.Second)
				if rate := float64(served.Load()) / 2; rate < 0.9*limit || rate > most*limit {
					t.Errorf("%d nodes serve %v a second after %d s, at a limit of %d", nodes, rate, 2*i, limit)
				}
			}
			stop()
			wg.Wait()
		}
	})
}

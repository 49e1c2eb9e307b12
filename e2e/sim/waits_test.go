package sim

import (
	"context"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

func putAll(c *Cluster, i int, keys ...string) error {
	r := &pb.TxnRequest{}
	for _, k := range keys {
		r.Success = append(r.Success, opPut(k, "t"))
	}
	_, err := c.Node(i).KV().Txn(context.Background(), r)
	return err
}

// TestReaderBehindQueuedTxn: a reader does not wait for a transaction that itself waits for another key.
func TestReaderBehindQueuedTxn(t *testing.T) {
	bubble(t, func(t *testing.T) {
		r := newCrash(t, 1, "puts")
		c := r.c
		mustPut(t, c, 1, secondKey, "x")
		r.tr.set("prepared-all", func(int) { time.Sleep(6 * time.Second) })
		done := make(chan error, 2)
		go func() { done <- putAll(c, 3, anchorKey, thirdKey) }()
		time.Sleep(300 * time.Millisecond)
		go func() { done <- putAll(c, 2, anchorKey, secondKey) }()
		time.Sleep(300 * time.Millisecond)
		for i := 1; i <= 3; i++ {
			begun := time.Now()
			_, err := c.Node(i).KV().Range(context.Background(), &pb.RangeRequest{Key: []byte(secondKey)})
			t.Logf("node %d: read took %v: %v", i, time.Since(begun), err)
			if time.Since(begun) > time.Second {
				t.Errorf("node %d: a reader of %s waited %v", i, secondKey, time.Since(begun))
			}
		}
		<-done
		<-done
	})
}

// TestNoQuorumForCommit: the anchor loses its quorum before the commit. A client without a deadline still
// gets an answer.
func TestNoQuorumForCommit(t *testing.T) {
	bubble(t, func(t *testing.T) {
		r := newCrash(t, 1, "puts")
		c := r.c
		mustPut(t, c, 1, anchorKey, "x")
		mustPut(t, c, 1, secondKey, "x")
		r.tr.set("before-commit", func(int) { c.Kill(1); c.Kill(2) })
		begun := time.Now()
		err := putAll(c, 3, anchorKey, secondKey)
		t.Logf("txn: %v after %v", err, time.Since(begun))
		if time.Since(begun) > 10*time.Second {
			t.Errorf("the client was answered after %v", time.Since(begun))
		}
		begun = time.Now()
		_, err = c.Node(3).KV().Put(context.Background(), &pb.PutRequest{Key: []byte(anchorKey)})
		t.Logf("put: %v after %v", err, time.Since(begun))
	})
}

// TestLockedOut: requests that wait for a lock fill the inbox of the range. The request that ends the lock
// must still be accepted.
func TestLockedOut(t *testing.T) {
	bubble(t, func(t *testing.T) {
		r := newCrash(t, 1, "puts")
		c := r.c
		mustPut(t, c, 1, secondKey, "x")
		r.tr.set("committed", func(int) { time.Sleep(500 * time.Millisecond) })
		done := make(chan error, 1)
		go func() { done <- putAll(c, 3, anchorKey, secondKey) }()
		time.Sleep(50 * time.Millisecond)
		stop, end := context.WithCancel(context.Background())
		var answered atomic.Int64
		var wg sync.WaitGroup
		begun := time.Now()
		// These clients put a key on condition that it does not exist. They change nothing, and repeat the
		// request again and again.
		for _, kind := range []struct{ n, size int }{{70, 1 << 20}, {200, 10 << 10}, {300, 10}} {
			value := strings.Repeat("v", kind.size)
			time.Sleep(50 * time.Millisecond) // the small requests fill the space that the large ones leave
			for k := range kind.n {
				wg.Go(func() {
					for stop.Err() == nil {
						_, err := c.Node(1+k%3).KV().Txn(stop, &pb.TxnRequest{
							Compare: []*pb.Compare{modIs(secondKey, 0)}, Success: []*pb.RequestOp{opPut(secondKey, value)}})
						if err == nil {
							answered.Add(1)
							return
						}
					}
				})
			}
		}
		if err := <-done; err != nil {
			t.Fatal(err)
		}
		for answered.Load() == 0 && time.Since(begun) < 20*time.Second {
			time.Sleep(10 * time.Millisecond)
		}
		t.Logf("%d answered after %v", answered.Load(), time.Since(begun))
		if time.Since(begun) > 3*time.Second {
			t.Error("the lock of a transaction that was committed long ago is still there")
		}
		end()
		wg.Wait()
	})
}

// withDead kills two of five nodes, so that one range has no quorum. It calls f with a key of that range, a
// key of a healthy range, and a node that is up.
func withDead(t *testing.T, f func(c *Cluster, dead, well string, up int)) {
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Seed: 3, Nodes: 5, Splits: 9, Policy: node.LeadersSpread})
		left := func(r, a, b int) (n int) {
			for i := 1; i <= 5; i++ {
				if i != a && i != b && hasReplica(c, c.Leader(RangeID(r)), RangeID(r), i) {
					n++
				}
			}
			return n
		}
		for a := 1; a <= 5; a++ {
			for b := a + 1; b <= 5; b++ {
				var dead, well []string
				for r := range 10 {
					if left(r, a, b) == 1 {
						dead = append(dead, Key(r*Keys/10))
					} else {
						well = append(well, Key(r*Keys/10))
					}
				}
				if len(dead) == 0 || len(well) == 0 {
					continue
				}
				mustPut(t, c, 1, dead[0], "x")
				c.Kill(a)
				c.Kill(b)
				up := 1
				for up == a || up == b {
					up++
				}
				time.Sleep(5 * time.Second)
				mustPut(t, c, up, well[0], "x")
				f(c, dead[0], well[0], up)
				return
			}
		}
		t.Fatal("no such nodes")
	})
}

// TestDeadRangeSpreads: a range without a quorum must not block keys of healthy ranges through transactions.
func TestDeadRangeSpreads(t *testing.T) {
	withDead(t, func(c *Cluster, dead, well string, up int) {
		stop, end := context.WithCancel(context.Background())
		var clients sync.WaitGroup
		for range 3 {
			clients.Go(func() {
				for stop.Err() == nil {
					_ = putAll(c, up, dead, well)
				}
			})
		}
		time.Sleep(time.Second)
		failed, longest := 0, time.Duration(0)
		for range 60 {
			time.Sleep(300 * time.Millisecond)
			begun := time.Now()
			if _, err := put(c, up, well, "y"); err != nil { // within 3 s
				failed++
			}
			longest = max(longest, time.Since(begun))
		}
		t.Logf("%d of 60 puts failed; the longest took %v", failed, longest)
		if failed > 0 {
			t.Error("a key of a range that is well cannot be written")
		}
		end()
		clients.Wait()
	})
}

// TestReadOnlyTxnWaitsForNobody: a transaction that only reads, in one range, does not wait for an undecided
// one whose coordinator hangs.
func TestReadOnlyTxnWaitsForNobody(t *testing.T) {
	bubble(t, func(t *testing.T) {
		r := newCrash(t, 1, "puts")
		r.tr.set("prepared-all", func(int) { time.Sleep(6 * time.Second) })
		done := make(chan error, 1)
		go func() { done <- putAll(r.c, 3, anchorKey, secondKey) }()
		time.Sleep(300 * time.Millisecond)
		get := &pb.RangeRequest{Key: []byte(anchorKey)}
		for i := 1; i <= 3; i++ {
			begun := time.Now()
			_, err := r.c.Node(i).KV().Range(context.Background(), get)
			plain := time.Since(begun)
			begun = time.Now()
			_, terr := r.c.Node(i).KV().Txn(context.Background(), &pb.TxnRequest{
				Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: get}}}})
			t.Logf("node %d: Range took %v (%v), a Txn of it %v (%v)", i, plain, err, time.Since(begun), terr)
			if time.Since(begun) > time.Second {
				t.Error("a transaction that only reads waits for one that is undecided")
			}
		}
		<-done
	})
}

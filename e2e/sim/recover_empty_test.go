package sim

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/e2e/history"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// TestRecoverWithoutSurvivor destroys all replicas of a user range or of the system range. Recovery gives up
// exactly those keys, and only when it is told to.
func TestRecoverWithoutSurvivor(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		c, ctx := New(t, Options{Nodes: 7, Splits: 6, Seed: seed}), context.Background()
		rng := rand.New(rand.NewPCG(seed, 11))
		target := []string{Key(rng.IntN(Keys)), ""}[rng.IntN(4)/3]
		lost := c.holders(1, target)
		up := slices.DeleteFunc([]int{1, 2, 3, 4, 5, 6, 7}, func(i int) bool { return slices.Contains(lost, i) })
		destroyed := func(key string) bool { return slices.Equal(c.holders(1, key), lost) }
		gone, last := map[string]bool{}, int64(0)
		for i := range Keys {
			gone[Key(i)], last = destroyed(Key(i)), mustPut(t, c, up[0], Key(i), "old")
		}
		lease, err := c.Node(up[0]).Lease().LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 3600})
		c.must(err)
		leased := Key(rng.IntN(Keys)) + "/leased"
		c.must(errorOf(c.Node(up[0]).KV().Put(ctx, &pb.PutRequest{Key: []byte(leased), Lease: lease.ID})))
		gone[leased] = destroyed(leased) || destroyed("")
		all := watchOne(c, up[1], history.Span{Key: keysStart, End: keysEnd}, 0)
		time.Sleep(time.Second)
		c.lose(lost...)
		time.Sleep(noticed)

		if _, err := c.tryRecover(ctx, up[0]); err == nil || !strings.Contains(err.Error(), "--recreate-empty") {
			t.Fatalf("without the flag: %v", err)
		}
		report, err := c.recoverWith(ctx, up[2], &pontoonpb.RecoveryRequest{RecreateEmpty: true})
		c.must(err)
		c.awaitAllServe(time.Minute)
		have, err := c.listAll(up[3])
		c.must(err)
		for key, want := range gone {
			if (have[key] == 0) != want || key != leased && recoveredRange(report, key).GetEmpty() != want {
				t.Errorf("%s is at revision %d; destroyed: %v; report: %v", key, have[key], want, report)
			}
		}
		if target != "" {
			all.awaitCompacted(c)
			watchOne(c, up[0], history.Span{Key: target}, last).awaitCompacted(c)
		}
		c.must(useLease(ctx, c.Node(up[1]).Process()))
		c.Eventually(2*time.Minute, "repaired", func() error { return c.Settled(up[0], 3) })
		for _, i := range up {
			c.PowerOff(i)
			c.Restart(i)
		}
		c.awaitAllServe(time.Minute)
		c.run(up[0], operation{"snapshot", saveSnapshot}, 10*time.Second)
	})
}

// lossyCreate makes the first request to recreate a range fail with an unknown outcome.
type lossyCreate struct {
	node.PeerTransport
	fault    string
	attempts *atomic.Int32
	delayed  chan []byte // capacity 1
}

func (l lossyCreate) Go(ctx context.Context, to ids.NodeID, m transport.Method, payload []byte, done func([]byte, error)) {
	send := l.PeerTransport.Go
	if m != transport.MethodRecovery || !bytes.Contains(payload, []byte(`"Step":"create"`)) {
		send(ctx, to, m, payload, done)
		return
	}
	switch attempt := l.attempts.Add(1); {
	case attempt == 1 && l.fault == "lost response":
		send(ctx, to, m, payload, func([]byte, error) { done(nil, transport.ErrLost) })
	case attempt == 1:
		l.delayed <- payload
		done(nil, transport.ErrLost)
	case attempt == 2 && l.fault == "delayed request":
		send(ctx, to, m, <-l.delayed, func([]byte, error) { send(ctx, to, m, payload, done) })
	default:
		send(ctx, to, m, payload, done)
	}
}

// TestRecreateRetries recreates the system range although the first attempt's outcome is unknown. The range is
// created and reported once, and the keys of the leases that were lost with it are deleted.
func TestRecreateRetries(t *testing.T) {
	for _, fault := range []string{"lost response", "lost request", "delayed request"} {
		t.Run(fault, func(t *testing.T) { bubble(t, func(t *testing.T) { testRecreateRetries(t, fault) }) })
	}
}

func testRecreateRetries(t *testing.T, fault string) {
	var attempts atomic.Int32
	c := New(t, Options{Nodes: 3, Replicas: 1, Splits: 2, Seed: 1, Configure: func(_ int, cfg *node.Config) {
		open := cfg.Transport
		cfg.Transport = func(p node.TransportParams) (node.PeerTransport, error) {
			direct, err := open(p)
			return lossyCreate{direct, fault, &attempts, make(chan []byte, 1)}, err
		}
	}})
	c.Eventually(time.Minute, "placement has three voters", func() error { return c.Settled(1, 1) })
	ctx, lost, leased := context.Background(), c.holders(1, "")[0], ""
	for i := 0; leased == "" || c.holders(1, leased)[0] == lost; i++ {
		if leased = Key(i); i == Keys {
			t.Fatal("all keys are on the node of the system range")
		}
	}
	lease, err := c.Node(1).Lease().LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 3600})
	c.must(err)
	c.must(errorOf(c.Node(1).KV().Put(ctx, &pb.PutRequest{Key: []byte(leased), Value: []byte("x"), Lease: lease.ID})))
	c.lose(lost)
	time.Sleep(noticed)

	// Ranges are recreated on the survivor with the lowest ID, so the other one has to send a request.
	coordinator := slices.MaxFunc(c.staying(), func(a, b *Node) int { return cmp.Compare(a.id, b.id) }).index
	began := time.Now()
	report, err := c.recoverWith(ctx, coordinator, &pontoonpb.RecoveryRequest{RecreateEmpty: true})
	c.must(err)
	if attempts.Load() == 0 {
		t.Fatal("no request was lost")
	}
	if have, err := get(c, coordinator, leased); have != "" || err != nil || report.OrphanedKeys != 1 {
		t.Errorf("the key of a lost lease: %q, %v; report: %v", have, err, report)
	}
	reported := map[ids.RangeID]bool{}
	for _, r := range report.Ranges {
		reported[ids.RangeID(r.Range.Id)] = true
	}
	c.Eventually(time.Minute, "the reported ranges exist", func() error {
		found := 0
		err := c.eachRange(coordinator, func(d *ids.Descriptor) error {
			if reported[d.ID] {
				found++
			}
			return nil
		})
		if err == nil && found != len(report.Ranges) {
			err = fmt.Errorf("the directory has %d ranges of %v", found, report)
		}
		return err
	})
	c.awaitAllServe(time.Minute)
	events := c.recoveryEvents(coordinator)
	if len(events) != 2 || events[0].Text != fmt.Sprintf("range recover started: n%d declared lost", lost) ||
		time.UnixMilli(events[0].TimeUnixMs).Sub(began).Abs() > time.Second ||
		events[1].Text != fmt.Sprintf("range recover finished: 0 ranges rebuilt, %d recreated empty", len(report.Ranges)) {
		t.Errorf("events of a recovery at %v: %v", began.UnixMilli(), events)
	}
}

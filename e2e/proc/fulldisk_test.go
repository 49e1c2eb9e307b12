package proc

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	fullDiskBytes = 64 << 20
	fillPrefix    = "fill/"
	// fullDiskPatience only ends a test that hangs. A full node that cannot catch up keeps its replica for a minute.
	fullDiskPatience = 3 * time.Minute
	getPatience      = 30 * time.Second
	// missedBytes of deleted keys make a log that a full node has no space for.
	missedBytes = fullDiskBytes / 20
)

// TestFullDisksAreEmptied fills small real disks until puts are rejected, and then follows the manual: delete, and compact.
// Nodes are killed in between. Gets must succeed throughout, no node may exit, and puts must resume by themselves.
//
//longtest:costly
//longtest:search
func TestFullDisksAreEmptied(t *testing.T) {
	bin := binary(t)
	for name, c := range map[string]struct {
		nodes                int
		emptyValues, lagging bool
	}{
		"one node":                  {nodes: 1},
		"one node, empty values":    {nodes: 1, emptyValues: true},
		"three nodes":               {nodes: 3},
		"three nodes, empty values": {nodes: 3, emptyValues: true},
		"a lagging node":            {nodes: 3, emptyValues: true, lagging: true},
	} {
		t.Run(name, func(t *testing.T) {
			seed := longtest.NextSeed(t)
			t.Logf("seed %d, from %s=%d", seed, longtest.FirstSeedEnv, longtest.FirstSeed())
			r := startOnSmallDisks(t, bin, c.nodes, seed)
			stopReading := r.keepReading()
			defer stopReading()
			r.fill(c.emptyValues)
			if c.lagging {
				r.missDeletes()
			}
			r.empty()
		})
	}
}

type fullDiskRun struct {
	t       *testing.T
	rng     *rand.Rand
	cluster *Cluster
	client  *clientv3.Client
	leases  []clientv3.LeaseID
	// deletes has batches that delete the first missedBytes of keys.
	deletes [][]clientv3.Op
}

func startOnSmallDisks(t *testing.T, bin string, nodes int, seed uint64) *fullDiskRun {
	c, err := NewCluster(bin, t.TempDir(), nodes)
	if err != nil {
		t.Fatal(err)
	}
	for _, n := range c.Nodes {
		mountMemory(t, n.Dir, fullDiskBytes)
	}
	t.Cleanup(c.Stop)
	if err := c.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	client, err := clientv3.New(clientv3.Config{Endpoints: c.Endpoints(), Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })
	return &fullDiskRun{t: t, rng: rand.New(rand.NewPCG(seed, 0)), cluster: c, client: client}
}

// mountMemory makes dir a symbolic link into a tmpfs of its own, or skips the test.
func mountMemory(t *testing.T, dir string, bytes int64) {
	mount := dir + ".disk"
	if err := os.Mkdir(mount, 0o700); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("mount", "-t", "tmpfs", "-o", fmt.Sprint("size=", bytes), "tmpfs", mount).CombinedOutput(); err != nil {
		t.Skipf("failed to mount a tmpfs: %v: %s", err, out)
	}
	t.Cleanup(func() {
		if out, err := exec.Command("umount", mount).CombinedOutput(); err != nil {
			t.Errorf("failed to unmount %s: %v: %s", mount, err, out)
		}
	})
	data := filepath.Join(mount, "data")
	if err := errors.Join(os.Mkdir(data, 0o700), os.Symlink(data, dir)); err != nil {
		t.Fatal(err)
	}
}

// retry repeats a request until it succeeds, and returns its last error if it does not.
func retry(ctx context.Context, patience time.Duration, request func(ctx context.Context) error) error {
	for began := time.Now(); ; {
		attempt, cancel := context.WithTimeout(ctx, 10*time.Second)
		err := request(attempt)
		cancel()
		if err == nil || time.Since(began) > patience || !clock.Sleep(ctx, 100*time.Millisecond) {
			return err
		}
	}
}

func (r *fullDiskRun) await(what string, request func(ctx context.Context) error) {
	r.t.Helper()
	began := time.Now()
	err := retry(r.t.Context(), fullDiskPatience, request)
	state := fmt.Sprintf("%s, after %.1f s; disks:", what, time.Since(began).Seconds())
	for _, n := range r.cluster.Nodes {
		state += fmt.Sprintf(" %.0f%%", 100*usedShare(r.t, n.Dir))
		if n.ExitCode() >= 0 {
			r.t.Fatalf("%s: %s has exited:\n%s", state, n.Name, n.LogTail(10))
		}
	}
	if err != nil {
		r.t.Fatalf("%s: %v\n%s", state, err, r.cluster.Nodes[0].LogTail(20))
	}
	r.t.Log(state)
}

// keepReading gets a key all the time. A get may have to outlast a restart, an election, or a large deletion.
func (r *fullDiskRun) keepReading() (stop func()) {
	ctx, cancel := context.WithCancel(r.t.Context())
	var reader sync.WaitGroup
	reader.Go(func() {
		for clock.Sleep(ctx, 50*time.Millisecond) {
			err := retry(ctx, getPatience, func(ctx context.Context) error {
				_, err := r.client.Get(ctx, fillPrefix)
				return err
			})
			if err != nil && ctx.Err() == nil {
				r.t.Errorf("gets fail: %v", err)
				return
			}
		}
	})
	return func() {
		cancel()
		reader.Wait()
	}
}

// size returns a number between two bounds, with all orders of magnitude equally likely.
func (r *fullDiskRun) size(least, most int) int {
	return int(float64(least) * math.Pow(float64(most)/float64(least), r.rng.Float64()))
}

func (r *fullDiskRun) randomBytes(count int) string {
	b := make([]byte, count)
	for i := range b {
		b[i] = byte(r.rng.Uint32())
	}
	return string(b)
}

// fill puts random keys until the cluster has rejected them for some seconds, so that it has freed what it can.
func (r *fullDiskRun) fill(emptyValues bool) {
	for range 2 {
		r.await("a lease is granted", func(ctx context.Context) error {
			lease, err := r.client.Grant(ctx, 3600)
			if err == nil {
				r.leases = append(r.leases, lease.ID)
			}
			return err
		})
	}
	keyBytesMax, valueBytesMax := r.size(32, 1000), r.size(100, 10_000)
	leasedShare := r.rng.Float64() / 2
	batch := func() (puts []clientv3.Op) {
		var options []clientv3.OpOption
		if r.rng.Float64() < leasedShare {
			options = append(options, clientv3.WithLease(r.leases[r.rng.IntN(len(r.leases))]))
		}
		for bytes := 0; len(puts) < 128 && bytes < 64<<10; {
			key, value := fillPrefix+r.randomBytes(r.size(16, keyBytesMax)), ""
			if !emptyValues {
				value = r.randomBytes(r.size(1, valueBytesMax))
			}
			puts = append(puts, clientv3.OpPut(key, value, options...))
			bytes += len(key) + len(value)
		}
		return puts
	}
	keys, keyBytes := 0, 0
	for rejections := 0; rejections < 20; {
		puts := batch()
		if keyBytes < missedBytes {
			var deletes []clientv3.Op
			for _, put := range puts {
				deletes = append(deletes, clientv3.OpDelete(string(put.KeyBytes())))
				keyBytes += len(put.KeyBytes())
			}
			r.deletes = append(r.deletes, deletes)
		}
		err := retry(r.t.Context(), fullDiskPatience, func(ctx context.Context) error {
			_, err := r.client.Txn(ctx).Then(puts...).Commit()
			switch {
			case err == nil:
				keys += len(puts)
			case errors.Is(err, rpctypes.ErrNoSpace):
				rejections++
				time.Sleep(250 * time.Millisecond)
				return nil
			}
			return err
		})
		if err != nil {
			r.t.Fatalf("a put fails after %d keys: %v\n%s", keys, err, r.cluster.Nodes[0].LogTail(20))
		}
	}
	r.t.Logf("%d keys of up to %d bytes, %.0f%% of them leased", keys, keyBytesMax, 100*leasedShare)
	r.await("the disks are filled", func(context.Context) error { return nil })
	if used := usedShare(r.t, r.cluster.Nodes[0].Dir); used < 0.3 {
		r.t.Errorf("puts are rejected with only %.0f%% of the disk used", 100*used)
	}
}

// missDeletes deletes keys one by one while a node is down.
func (r *fullDiskRun) missDeletes() {
	lagging := r.cluster.Nodes[2]
	if err := lagging.Kill(); err != nil {
		r.t.Fatal(err)
	}
	r.await("some keys are deleted", func(ctx context.Context) error {
		for ; len(r.deletes) > 0; r.deletes = r.deletes[1:] {
			if _, err := r.client.Txn(ctx).Then(r.deletes[0]...).Commit(); err != nil {
				return err
			}
		}
		return nil
	})
	if err := lagging.Start(); err != nil {
		r.t.Fatal(err)
	}
}

// withKill awaits a request, and kills and restarts a node during it or soon after. One of several nodes need not become
// ready yet, because a full disk may keep it from catching up.
func (r *fullDiskRun) withKill(what string, request func(ctx context.Context) error) {
	r.t.Helper()
	victim := r.cluster.Nodes[r.rng.IntN(len(r.cluster.Nodes))]
	delay := time.Duration(r.size(10, 2000)) * time.Millisecond
	var killer sync.WaitGroup
	defer killer.Wait()
	killer.Go(func() {
		time.Sleep(delay)
		if victim.ExitCode() >= 0 {
			r.t.Errorf("%s has exited:\n%s", victim.Name, victim.LogTail(10))
		}
		if err := errors.Join(victim.Kill(), victim.Start()); err != nil {
			r.t.Errorf("failed to restart %s: %v", victim.Name, err)
		}
	})
	r.await(what, request)
}

func (r *fullDiskRun) compact(ctx context.Context) error {
	newest, err := r.client.Get(ctx, fillPrefix)
	if err == nil {
		_, err = r.client.Compact(ctx, newest.Header.Revision)
	}
	if errors.Is(err, rpctypes.ErrCompacted) {
		return nil // an attempt without a response has succeeded
	}
	return err
}

func (r *fullDiskRun) empty() {
	r.withKill("a lease is revoked", func(ctx context.Context) error {
		if _, err := r.client.Revoke(ctx, r.leases[0]); !errors.Is(err, rpctypes.ErrLeaseNotFound) {
			return err
		}
		return nil
	})
	r.withKill("all keys are deleted", func(ctx context.Context) error {
		_, err := r.client.Delete(ctx, fillPrefix, clientv3.WithPrefix())
		return err
	})
	r.withKill("the history is compacted", r.compact)
	r.await("puts resume", func(ctx context.Context) error {
		_, err := r.client.Put(ctx, "resumed", "")
		return err
	})
	r.await("no key is left", func(ctx context.Context) error {
		left, err := r.client.Get(ctx, fillPrefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
		if err == nil && left.Count > 0 {
			r.t.Fatalf("%d keys are left", left.Count)
		}
		return err
	})
	// The first compaction has kept the tombstones of its own revision.
	r.withKill("the tombstones are compacted", r.compact)
	r.await("all nodes are empty and ready", func(ctx context.Context) error {
		for _, n := range r.cluster.Nodes {
			if used := usedShare(r.t, n.Dir); used > 0.3 {
				return fmt.Errorf("%s uses %.0f%% of its disk", n.Name, 100*used)
			}
			if err := n.WaitReady(ctx); err != nil {
				return err
			}
		}
		return nil
	})
}

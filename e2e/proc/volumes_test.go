package proc

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

var (
	volumeRestores = flag.Int("proc.volume-restores", 0, "run TestVolumeSnapshots with this many restores, half of them on seven nodes")
	volumeGap      = flag.Duration("proc.volume-gap", 30*time.Second, "longest time between two images in TestVolumeSnapshots")
)

const bankAccounts = 4

// TestVolumeSnapshots takes images of the nodes one at a time, under a bank workload with locks. It restores them,
// and does what the messages say. One run of the workload yields all sets of images.
func TestVolumeSnapshots(t *testing.T) {
	if *volumeRestores == 0 {
		t.Skip("needs -proc.volume-restores")
	}
	for size, restores := range map[int]int{3: (*volumeRestores + 1) / 2, 7: *volumeRestores / 2} {
		t.Run(fmt.Sprint(size, " nodes"), func(t *testing.T) {
			t.Parallel()
			c, _ := start(t, binary(t), size, "--replicas", "3", "--initial-splits", "bank/1,bank/2,bank/3,idle,lock")
			stop := runBank(t, connect(t, c.Nodes[0]))
			time.Sleep(5 * time.Second) // a rewind may drop the last seconds before the first image
			sets := takeImages(t, c, restores)
			stop()
			for i, set := range sets {
				t.Run(strconv.Itoa(i), func(t *testing.T) { restoreImages(t, c, set) })
			}
		})
	}
}

// runBank moves money between accounts that start at 0, and whose balances therefore add up to 0.
func runBank(t *testing.T, client *clientv3.Client) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var tellers sync.WaitGroup
	for range 2 {
		tellers.Go(func() {
			for ctx.Err() == nil {
				if err := transferUnderLock(ctx, client); err != nil && ctx.Err() == nil {
					t.Logf("a transfer failed: %v", err)
				}
			}
		})
	}
	return func() { cancel(); tellers.Wait() }
}

func transferUnderLock(ctx context.Context, client *clientv3.Client) error {
	session, err := concurrency.NewSession(client, concurrency.WithContext(ctx))
	if err != nil {
		return err
	}
	defer session.Close() // revokes the lease, which unlocks
	if err := concurrency.NewMutex(session, "lock").Lock(ctx); err != nil {
		return err
	}
	time.Sleep(200 * time.Millisecond)
	accounts, amount := rand.Perm(bankAccounts), 1+rand.IntN(1000)
	_, err = concurrency.NewSTM(client, func(s concurrency.STM) error {
		for i, change := range []int{amount, -amount} {
			key := fmt.Sprint("bank/", accounts[i])
			balance, _ := strconv.Atoi(s.Get(key)) // 0 for a new account
			s.Put(key, strconv.Itoa(balance+change))
		}
		return nil
	}, concurrency.WithAbortContext(ctx))
	return err
}

// takeImages returns directories with one image of each node. Some sets have shorter gaps than others.
func takeImages(t *testing.T, c *Cluster, count int) (sets []string) {
	seed := longtest.NextSeed(t)
	t.Logf("seed %d", seed)
	var all sync.WaitGroup
	var pausing sync.Mutex
	for k := range count {
		set, rng := t.TempDir(), rand.New(rand.NewPCG(seed, uint64(k)))
		sets = append(sets, set)
		all.Go(func() {
			for _, i := range rng.Perm(len(c.Nodes)) {
				time.Sleep(time.Second + time.Duration(rng.Float64()*float64(*volumeGap-time.Second))/time.Duration(1+k%4))
				n := c.Nodes[i]
				pausing.Lock()
				n.Pause()
				time.Sleep(50 * time.Millisecond) // its system calls return
				if out, err := exec.Command("cp", "-a", n.Dir, filepath.Join(set, n.Name)).CombinedOutput(); err != nil {
					t.Errorf("%v: %s", err, out)
				}
				n.Resume()
				pausing.Unlock()
			}
		})
	}
	all.Wait()
	return sets
}

func restoreImages(t *testing.T, c *Cluster, set string) {
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	each := func(do func(*Node) error) {
		t.Helper()
		for _, n := range c.Nodes {
			if err := do(n); err != nil {
				t.Fatalf("%s: %v", n.Name, err)
			}
		}
	}
	kill := func(n *Node) error { _ = n.Kill(); return nil } // it may have exited
	each(kill)
	each(func(n *Node) error {
		return errors.Join(os.RemoveAll(n.Dir), os.Remove(n.Log), os.Rename(filepath.Join(set, n.Name), n.Dir))
	})
	each((*Node).Start)
	logged := func(text string) bool {
		return slices.ContainsFunc(c.Nodes, func(n *Node) bool { return strings.Contains(n.LogTail(1000), text) })
	}
	for !logged("pontoon salvage") {
		if time.Sleep(time.Second); ctx.Err() != nil {
			t.Fatalf("no node names the remedy:\n%s", c.Nodes[0].LogTail(20))
		}
	}
	if each(kill); logged("panic:") {
		t.Fatal("a node has panicked")
	}

	file := filepath.Join(set, "salvaged.db")
	args := []string{"salvage", "--out", file}
	each(func(n *Node) error { args = append(args, n.Dir); return nil })
	out, err := exec.CommandContext(ctx, binary(t), args...).CombinedOutput()
	if t.Logf("%s", out); err != nil {
		t.Fatal(err)
	}
	each(func(n *Node) error {
		err := os.RemoveAll(n.Dir)
		n.importPeak(ctx, t, file)
		return err
	})
	if err := c.Start(ctx); err != nil {
		t.Fatal(err)
	}
	auditBank(ctx, t, connect(t, c.Nodes[len(c.Nodes)-1]))
}

func auditBank(ctx context.Context, t *testing.T, client *clientv3.Client) {
	all, err := client.Get(ctx, "", clientv3.WithPrefix())
	if err != nil {
		t.Fatal(err)
	}
	total, accounts := 0, 0
	for _, kv := range all.Kvs {
		if balance, err := strconv.Atoi(string(kv.Value)); err == nil {
			total, accounts = total+balance, accounts+1
		} else if _, err := client.Revoke(ctx, clientv3.LeaseID(kv.Lease)); err != nil {
			t.Errorf("the lease of %s: %v", kv.Key, err)
		}
	}
	if total != 0 || accounts == 0 {
		t.Errorf("%d accounts add up to %d, want 0", accounts, total)
	}
	if err := transferUnderLock(ctx, client); err != nil { // it would wait for a lock that has outlived its lease
		t.Error(err)
	}
}

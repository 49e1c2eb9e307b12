package kubernetes

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/proc"
	clientv3 "go.etcd.io/etcd/client/v3"
	core "k8s.io/api/core/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
)

const (
	listedObjects  = 10
	listGap        = 20 * time.Millisecond
	listTime       = 10 * time.Second
	otherWritesGap = 5 * time.Millisecond
)

// TestConsistentLists measures small consistent lists beside writes that the apiserver does not watch. It serves them
// from its cache, once a progress notification shows that the cache is current.
func TestConsistentLists(t *testing.T) {
	if !*figures {
		t.Skip("measures only with -figures")
	}
	var onEtcd, onPontoon time.Duration
	t.Run("etcd", func(t *testing.T) { onEtcd = measureLists(t, etcdBinary(t)) })
	t.Run("pontoon", func(t *testing.T) { onPontoon = measureLists(t, pontoonBinary(t), "--initial-splits", splits) })
	if onEtcd > 0 && onPontoon > onEtcd/4 {
		t.Errorf("a list takes %v, want at most a quarter of etcd's %v", onPontoon, onEtcd)
	}
}

// measureLists returns the median time of a list, and logs the apiserver's CPU time.
func measureLists(t *testing.T, bin string, args ...string) time.Duration {
	ctx, c, a, _ := begin(t, bin, append(args, "--log-level", "error")...)
	client, err := kubernetes.NewForConfig(a.config)
	check(t, err)
	secrets := client.CoreV1().Secrets(namespace(0))
	for i := range listedObjects {
		_, err := secrets.Create(ctx, &core.Secret{ObjectMeta: meta.ObjectMeta{Name: fmt.Sprint("small-", i)}}, meta.CreateOptions{})
		check(t, err)
	}
	var writer sync.WaitGroup
	defer writer.Wait()
	writing, cancel := context.WithTimeout(ctx, listTime)
	defer cancel()
	writer.Go(func() { writeBeside(writing, t, c.Nodes[0].Client) })

	before, err := proc.CPU(a.cmd.Process.Pid)
	check(t, err)
	var took []time.Duration
	for ; writing.Err() == nil; time.Sleep(listGap) {
		begun := time.Now()
		list, err := secrets.List(ctx, meta.ListOptions{})
		check(t, err)
		took = append(took, time.Since(begun))
		if len(list.Items) != listedObjects {
			t.Fatalf("a list has %d objects, want %d", len(list.Items), listedObjects)
		}
	}
	after, err := proc.CPU(a.cmd.Process.Pid)
	check(t, err)
	slices.Sort(took)
	median := took[len(took)/2]
	t.Logf("%d lists take %v (median) and %v (p99); the apiserver uses %.1f%% of a core, or %v for each",
		len(took), median, took[len(took)*99/100], 100*(after-before).Seconds()/listTime.Seconds(), (after-before)/time.Duration(len(took)))
	return median
}

// writeBeside writes a key outside of Kubernetes' prefix at a fixed rate, as another tenant would, until ctx ends.
func writeBeside(ctx context.Context, t *testing.T, endpoint string) {
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{endpoint}})
	if err != nil {
		t.Error(err)
		return
	}
	defer func() { _ = client.Close() }()
	for range time.Tick(otherWritesGap) {
		_, err := client.Put(ctx, "/neighbor/key", "value")
		if ctx.Err() != nil {
			return
		}
		if err != nil {
			t.Error(err)
			return
		}
	}
}

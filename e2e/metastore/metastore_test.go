package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/client"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const page = "../../docs/develop/metadata-stores.md"

var goBlock = regexp.MustCompile("(?ms)^```go\n(.*?)^```$")

// TestPageQuotesTheCode makes the tests below apply to the manual's excerpts.
func TestPageQuotesTheCode(t *testing.T) {
	code := read(t, "bucket.go") + read(t, "index.go")
	blocks := goBlock.FindAllStringSubmatch(read(t, page), -1)
	if len(blocks) == 0 {
		t.Fatal("the page has no Go blocks")
	}
	unindented := strings.NewReplacer("\t", "")
	for _, block := range blocks {
		if !strings.Contains(unindented.Replace(code), unindented.Replace(block[1])) {
			t.Errorf("the example lacks this block of the page:\n%s", block[1])
		}
	}
}

func TestDemoPrintsWhatThePageShows(t *testing.T) {
	ctx, c := serve(t)
	var out strings.Builder
	must(t, demo(ctx, c, &out))
	if !strings.Contains(read(t, page), "```text\n"+out.String()+"```") {
		t.Errorf("the page does not show this output:\n%s", &out)
	}
}

// TestContention: writers that compete for a few paths neither lose nor duplicate an object, or its size.
func TestContention(t *testing.T) {
	ctx, c := serve(t)
	b := newBucket(c, "demo")
	x := &index{bucket: b}
	defer x.start(ctx)()

	var created atomic.Int64
	var wg sync.WaitGroup
	for seed := range uint64(8) {
		wg.Go(func() {
			r := rand.New(rand.NewPCG(seed, 0))
			path := func() string { return string(rune('a' + r.IntN(26))) }
			for i := range 30 {
				var err error
				if i%15 != 0 {
					err = b.rename(ctx, path(), path())
				} else if err = b.create(ctx, path(), object{Owner: "alice", Size: 1}); err == nil {
					created.Add(1)
				}
				if err != nil && !errors.Is(err, errExists) && !errors.Is(err, errNotFound) {
					t.Errorf("seed %d: %v", seed, err)
				}
			}
		})
	}
	wg.Wait()

	names, err := b.list(ctx, "")
	must(t, err)
	used, err := b.usage(ctx)
	must(t, err)
	if want := created.Load(); want == 0 || int64(len(names)) != want || used != want {
		t.Errorf("created %d objects of one byte, but listed %d, and counted %d bytes", want, len(names), used)
	}
	expectOwned(ctx, t, x, names)
}

// TestIndexReloads: an index whose watch was overtaken by a compaction loads all pages again.
func TestIndexReloads(t *testing.T) {
	ctx, c := serve(t)
	b := newBucket(c, "demo")
	must(t, b.create(ctx, "old", object{Owner: "alice"}))
	x := &index{bucket: b}
	must(t, x.load(ctx))

	_, err := c.Delete(ctx, b.objects+"old")
	must(t, err)
	var want []string
	var last *clientv3.TxnResponse
	for len(want) <= pageSize {
		var puts []clientv3.Op
		for range 100 {
			path := fmt.Sprintf("%04d", len(want))
			want = append(want, path)
			puts = append(puts, clientv3.OpPut(b.objects+path, `{"owner":"alice"}`))
		}
		last, err = c.Txn(ctx).Then(puts...).Commit()
		must(t, err)
	}
	_, err = c.Compact(ctx, last.Header.Revision)
	must(t, err)

	defer x.start(ctx)()
	expectOwned(ctx, t, x, want)
	if names, err := b.list(ctx, ""); !slices.Equal(names, want) {
		t.Errorf("listed %d of %d names: %v", len(names), len(want), err)
	}

	// This revision has no event under objects/, so only a progress notification takes the index there.
	_, err = c.Put(ctx, "elsewhere", "")
	must(t, err)
	expectOwned(ctx, t, x, want)
}

func expectOwned(ctx context.Context, t *testing.T, x *index, want []string) {
	t.Helper()
	if got, err := x.ownedBy(ctx, "alice"); err != nil || !slices.Equal(got, want) {
		t.Fatalf("the index has %v, expected %v: %v", got, want, err)
	}
}

// serve starts a node whose ranges divide the bucket "demo", so that its transactions cross ranges.
func serve(t *testing.T) (context.Context, *clientv3.Client) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	clients, peers := listen(t), listen(t)
	cfg := node.Default()
	cfg.DataDir = t.TempDir()
	cfg.ClientListeners = []net.Listener{clients}
	cfg.PeerListeners = []net.Listener{peers}
	cfg.AdvertiseClientURLs[0].Host = clients.Addr().String()
	cfg.AdvertisePeerURLs[0].Host = peers.Addr().String()
	cfg.InitialCluster = []node.Member{{Name: cfg.Name, PeerURLs: []string{cfg.AdvertisePeerURLs[0].String()}}}
	cfg.InitialSplits = [][]byte{[]byte("/meta/demo/objects/o"), []byte("/meta/demo/usage/")}
	n, err := node.New(cfg)
	must(t, err)
	t.Cleanup(func() { must(t, n.Close()) })
	must(t, n.Start(ctx))
	select {
	case <-n.Ready():
	case err := <-n.Err():
		t.Fatal(err)
	case <-ctx.Done():
		t.Fatal("the node did not become ready")
	}
	c, err := clientv3.New(clientv3.Config{Endpoints: []string{clients.Addr().String()}, DialOptions: client.Options()})
	must(t, err)
	t.Cleanup(func() { _ = c.Close() }) // it reports the canceled context
	return ctx, c
}

func listen(t *testing.T) net.Listener {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	return listener
}

func read(t *testing.T, path string) string {
	text, err := os.ReadFile(path)
	must(t, err)
	return string(text)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

package kvdiff

import (
	"context"
	"flag"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	etcdimport "github.com/pontoon-kv/pontoon/backup/restore"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/e2e/peers/embedded"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
)

var (
	importSeedsFlag = flag.Int("kvdiff.import.seeds", 2, "how many runs with an import, each with the next seed")
	importOpsFlag   = flag.Int("kvdiff.import.ops", 2000, "number of requests to etcd before each, and to both after it")
)

// TestImport sends random requests to etcd alone, and imports its snapshot into a cluster. From then on both must be the
// same: all keys at every revision since the last compaction, the events of watches that begin in the past, the leases with
// their keys, and the answers to further requests.
func TestImport(t *testing.T) {
	t.Parallel()
	first := *seedFlag
	if first == 0 {
		first = longtest.NextSeed(t)
	}
	t.Logf("-kvdiff.seed=%d", first)
	for k := range runs(*importSeedsFlag) {
		seed := first + uint64(k)
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			t.Parallel()
			r := newRun(t, seed)
			r.options.nodes = 3
			for range *importOpsFlag {
				r.askEtcd(r.request())
			}
			path := filepath.Join(t.TempDir(), "backup.db")
			saveSnapshot(t, r.etcd.Services, path)
			r.options.disks = importOn(t, r.options, path, etcdimport.EtcdOptions{})
			r.start()
			r.compareAll()
			r.comparePast()
			r.step(0, &pb.HashKVRequest{})
			r.failed, r.refused = 0, map[string]int{}
			r.do(*importOpsFlag)
		})
	}
}

// askEtcd sends a request to etcd alone.
func (r *run) askEtcd(req proto.Message) {
	ctx, cancel := context.WithTimeout(r.t.Context(), patience)
	defer cancel()
	c := &call{req: req, began: time.Now()}
	c.etcd = r.expected(ctx, c)
	r.note(c)
}

// importOn imports a file on the disks of all nodes, each for itself.
func importOn(t *testing.T, o clusterOptions, path string, opt etcdimport.EtcdOptions) (disks []vfs.FS) {
	t.Helper()
	sim := simnet.New(simnet.Options{LivenessTimeout: electionTimeout})
	defer sim.Close()
	for i := range o.nodes {
		from, err := etcdimport.OpenEtcd(t.Context(), path, opt)
		if err != nil {
			t.Fatal(err)
		}
		cfg := config(t, o, sim, i)
		result, err := node.Import(t.Context(), &cfg, from, nil)
		if err != nil {
			t.Fatal(err)
		}
		if i == 0 {
			t.Logf("imported %+v, revisions from %d to %d", result, from.Header().Floor, from.Header().Revision)
		}
		if err := from.Close(); err != nil {
			t.Fatal(err)
		}
		disks = append(disks, cfg.FS)
	}
	return disks
}

// compareAll reads all keys at every revision that is left.
func (r *run) compareAll() {
	for rev := max(1, r.compacted); rev <= r.gen.Revision; rev++ {
		r.step(0, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, Revision: rev})
	}
	r.step(0, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}})
	r.step(0, &pb.LeaseLeasesRequest{})
	if r.compacted > 1 {
		r.step(0, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, Revision: r.compacted - 1})
	}
}

// comparePast watches all keys from the first revision that is left, up to a new one.
func (r *run) comparePast() {
	var sides []*watchSide
	for _, s := range []embedded.Services{r.etcd.Services, r.nodes[1]} {
		w := openWatch(r.t, s)
		defer w.cancel()
		w.reqs <- createRequest(&pb.WatchCreateRequest{Key: []byte{0}, RangeEnd: []byte{0}, StartRevision: r.compacted + 1})
		sides = append(sides, w)
	}
	r.step(0, &pb.PutRequest{Key: []byte("last")})
	var events [2][]*mvccpb.Event
	for i, w := range sides {
		w.await(r.t, "the last event", func() bool {
			n := len(w.events[0])
			return n > 0 && newest(w.events[0][n-1]) == r.gen.Revision
		})
		events[i] = flatten(withoutPrevious(w.since(0, 0)))
	}
	if !slices.EqualFunc(events[0], events[1], func(a, b *mvccpb.Event) bool { return proto.Equal(a, b) }) {
		r.t.Errorf("seed %d: watchers of the past are told %d events by etcd and %d others by Pontoon", r.seed, len(events[0]), len(events[1]))
	}
}

// TestImportDirectory imports the data directory of an etcd that was stopped. While it runs, the directory is refused.
func TestImportDirectory(t *testing.T) {
	t.Parallel()
	etcd := embedded.Start(t, 128)
	for i := range 500 {
		if _, err := etcd.Put(t.Context(), &pb.PutRequest{Key: fmt.Appendf(nil, "k%03d", i%200), Value: fmt.Append(nil, i)}); err != nil {
			t.Fatal(err)
		}
	}
	all := &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}}
	want, err := embedded.Do(t.Context(), etcd.Services, all)
	if err != nil {
		t.Fatal(err)
	}
	dir := etcd.Config().Dir
	if _, err := etcdimport.OpenEtcd(t.Context(), dir, etcdimport.EtcdOptions{}); err == nil || !strings.Contains(err.Error(), "in use by a running etcd") {
		t.Errorf("a running etcd: %v", err)
	}
	etcd.Close()
	o := clusterOptions{nodes: 3, maxTxnOps: 128}
	o.disks = importOn(t, o, dir, etcdimport.EtcdOptions{})
	for i, node := range startCluster(t, o) {
		if got, err := embedded.Do(t.Context(), node, all); err != nil || !proto.Equal(got, want) {
			t.Errorf("node %d: %v\n%v\n%v", i+1, err, got, want)
		}
	}
}

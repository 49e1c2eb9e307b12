package kvdiff

import (
	"context"
	"net/url"
	"os"
	"path/filepath"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/etcdutl/v3/snapshot"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/pontoon-kv/pontoon/e2e/peers/embedded"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
)

// TestSnapshot makes a random history on both, takes a snapshot of the cluster, has etcd's own tool restore it, and
// compares the etcd that comes of it with the cluster and with the first etcd, at many revisions.
func TestSnapshot(t *testing.T) {
	t.Parallel()
	seed := *seedFlag
	if seed == 0 {
		seed = longtest.NextSeed(t)
	}
	for k := range runs(2) {
		r := newRun(t, seed+uint64(k)).start()
		for i := range *opsFlag / 2 {
			r.step(i, r.request())
		}
		node := r.nodes[int(seed)%len(r.nodes)]
		file := filepath.Join(t.TempDir(), "snapshot.db")
		saveSnapshot(t, node, file)
		restored := restore(t, file)
		// From here on, the restored etcd has to answer as the first one did.
		first := r.etcd
		r.etcd = &embedded.Server{Services: embedded.ServicesOf(restored), Etcd: restored}
		r.compareHistory(*opsFlag)
		r.step(0, &pb.LeaseLeasesRequest{})
		r.step(1, &pb.HashKVRequest{})
		r.nodes = []embedded.Services{first.Services}
		r.compareHistory(2 * *opsFlag)
		t.Logf("seed %d: restored at revision %d", seed+uint64(k), r.gen.Revision)
	}
}

func saveSnapshot(t *testing.T, s embedded.Services, path string) {
	t.Helper()
	f, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = f.Close() }()
	if err := s.Snapshot(&pb.SnapshotRequest{}, &file{ctx: t.Context(), f: f}); err != nil {
		t.Fatal(err)
	}
}

// file is the client's side of a snapshot.
type file struct {
	grpc.ServerStream
	ctx context.Context
	f   *os.File
}

func (f *file) Context() context.Context { return f.ctx }

func (f *file) Send(m *pb.SnapshotResponse) error {
	_, err := f.f.Write(m.Blob)
	return err
}

// restore starts an etcd on a snapshot, as its documents say.
func restore(t *testing.T, path string) *embed.Etcd {
	t.Helper()
	cfg := embed.NewConfig()
	cfg.Dir = filepath.Join(t.TempDir(), "restored")
	cfg.ListenPeerUrls = []url.URL{{Scheme: "http", Host: "127.0.0.1:0"}}
	cfg.ListenClientUrls = []url.URL{{Scheme: "http", Host: "127.0.0.1:0"}}
	cfg.LogLevel = "fatal"
	cfg.UnsafeNoFsync = true
	err := snapshot.NewV3(zap.NewNop()).Restore(snapshot.RestoreConfig{
		SnapshotPath: path, Name: cfg.Name, OutputDataDir: cfg.Dir, PeerURLs: []string{cfg.AdvertisePeerUrls[0].String()},
		InitialCluster: cfg.InitialCluster, InitialClusterToken: cfg.InitialClusterToken,
	})
	if err != nil {
		t.Fatal(err)
	}
	e, err := embed.StartEtcd(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(e.Close)
	select {
	case <-e.Server.ReadyNotify():
	case <-time.After(30 * time.Second):
		t.Fatal("the restored etcd does not get ready")
	}
	return e
}

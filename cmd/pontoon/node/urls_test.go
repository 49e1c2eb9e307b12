package node

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/internal/testing/testport"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

func parseURLs(t *testing.T, texts ...string) (out []url.URL) {
	t.Helper()
	for _, s := range texts {
		u, err := url.Parse(s)
		if err != nil {
			t.Fatal(err)
		}
		out = append(out, *u)
	}
	return out
}

// putOver puts a key through one endpoint of a node.
func putOver(t *testing.T, endpoint, key string) {
	t.Helper()
	c := clientv3.Config{Endpoints: []string{endpoint}, Logger: zap.NewNop(), DialTimeout: 10 * time.Second}
	if strings.HasPrefix(endpoint, "https:") || strings.HasPrefix(endpoint, "unixs:") {
		c.TLS = &tls.Config{InsecureSkipVerify: true}
	}
	cl, err := clientv3.New(c)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = cl.Close() }()
	if _, err := cl.Put(t.Context(), key, "v"); err != nil {
		t.Errorf("%s: %v", endpoint, err)
	}
}

// TestClientURLs: a node serves clients on socket files and ports, with TLS and without, and both on one
// port. The socket of a dead process is replaced.
func TestClientURLs(t *testing.T) {
	dir := t.TempDir()
	port := testport.Addr(t)
	stale, err := net.Listen("unix", filepath.Join(dir, "a"))
	if err != nil {
		t.Fatal(err)
	}
	stale.(*net.UnixListener).SetUnlinkOnClose(false)
	_ = stale.Close()
	endpoints := []string{
		"unix://" + dir + "/a", "unixs://" + dir + "/b", "http://" + port, "https://" + port,
	}
	c := Default()
	c.DataDir, c.CacheBytes, c.MemTableBytes = t.TempDir(), 1<<20, 1<<20
	c.ListenClientURLs, c.ListenPeerURLs = parseURLs(t, endpoints...), parseURLs(t, "http://127.0.0.1:0")
	c.SetInitialClusterFromSelf()
	c.ClientAutoTLS = true
	if err := c.PrepareTLS(zap.NewNop()); err != nil {
		t.Fatal(err)
	}
	start(t, c)
	for i, e := range endpoints {
		putOver(t, e, fmt.Sprint(i))
	}
}

// TestNoFileIsReplaced: a node that is told to listen on a file that is no socket leaves it alone.
func TestNoFileIsReplaced(t *testing.T) {
	file := filepath.Join(t.TempDir(), "notes")
	if err := os.WriteFile(file, []byte("text"), 0o600); err != nil {
		t.Fatal(err)
	}
	if ls, err := Listen("listen-client-urls", parseURLs(t, "unix://"+file), GRPC{}); err == nil {
		CloseListeners(ls)
		t.Error("a file was replaced by a socket")
	}
	if text, err := os.ReadFile(file); err != nil || string(text) != "text" {
		t.Errorf("%q, %v", text, err)
	}
}

// TestPeersOnSocketFiles: nodes of one machine may reach each other over socket files, with TLS or without.
func TestPeersOnSocketFiles(t *testing.T) {
	longtest.Skip(t)
	t.Parallel()
	for _, scheme := range []string{"unix", "unixs"} {
		t.Run(scheme, func(t *testing.T) { peersOnSocketFiles(t, scheme) })
	}
}

func peersOnSocketFiles(t *testing.T, scheme string) {
	dir, err := os.MkdirTemp("", "peers") // the path of a socket has to be short
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	var members []Member
	for i := range 3 {
		peer := fmt.Sprintf("%s://%s/%d", scheme, dir, i)
		members = append(members, Member{fmt.Sprintf("n%d", i), []string{peer}})
	}
	var nodes []*Node
	for _, m := range members {
		c := Default()
		c.Name, c.InitialCluster = m.Name, members
		c.DataDir, c.CacheBytes, c.MemTableBytes = t.TempDir(), 1<<20, 1<<20
		c.ListenClientURLs, c.ListenPeerURLs = parseURLs(t, "http://127.0.0.1:0"), parseURLs(t, m.PeerURLs...)
		c.AdvertisePeerURLs, c.PeerAutoTLS = c.ListenPeerURLs, scheme == "unixs"
		if err := c.PrepareTLS(zap.NewNop()); err != nil {
			t.Fatal(err)
		}
		n, err := New(c)
		if err != nil {
			t.Fatal(err)
		}
		nodes = append(nodes, n)
	}
	t.Cleanup(func() {
		var wg sync.WaitGroup
		for _, n := range nodes {
			wg.Go(func() { _ = n.Close() })
		}
		wg.Wait()
	})
	ctx, cancel := context.WithCancel(t.Context())
	var started sync.WaitGroup
	defer started.Wait()
	defer cancel()
	for _, n := range nodes {
		started.Go(func() { _ = n.Start(ctx) })
	}
	for _, n := range nodes {
		select {
		case <-n.Ready():
		case err := <-n.Err():
			t.Fatal(err)
		case <-time.After(time.Minute):
			t.Fatal("the nodes do not find each other")
		}
	}
	putOver(t, nodes[2].ClientAddr(), "k")
}

func TestJoinWithoutAdvertisedURL(t *testing.T) {
	t.Parallel()
	ca := newCA(t, "ca", 30)
	n1, c := start(t, secured(t, ca, ca.node("n1"))), secured(t, ca, ca.node("n2"))
	listed := urlStrings(c.AdvertisePeerURLs)
	checked(n1.Cluster().MemberAdd(t.Context(), &pb.MemberAddRequest{PeerURLs: listed, IsLearner: true}))
	c.InitialCluster, c.AdvertisePeerURLs = append(c.InitialCluster, n1.cfg.InitialCluster...), Default().AdvertisePeerURLs
	if c.Validate() == nil {
		t.Error("a new cluster does not need the flag")
	}
	c.InitialClusterState = ClusterExisting
	for i := range 2 {
		if i > 0 { // any port will do: the node only has to open
			c.PeerListeners = secured(t, ca, ca.node("n2")).PeerListeners
		}
		n := checked(New(c))
		if got := (gossiper{n}).notice().PeerURLs; !slices.Equal(got, listed) {
			t.Errorf("start %d: the node advertises %v, want %v", i, got, listed)
		}
		if err := n.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

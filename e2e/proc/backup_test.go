package proc

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// slowStore speaks S3. It takes a while for each piece of a backup, and reports the first one.
type slowStore struct {
	http.Handler
	pieces atomic.Int64
	first  chan struct{}
	once   sync.Once
}

func (s *slowStore) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Method == http.MethodPut && strings.Contains(r.URL.Path, "/data/") {
		if s.pieces.Add(1) > 4 {
			s.once.Do(func() { close(s.first) })
		}
		time.Sleep(200 * time.Millisecond)
	}
	s.Handler.ServeHTTP(w, r)
}

// TestBackupGoesOn kills the node that makes a backup. Another one finishes it, and nothing is missing.
func TestBackupGoesOn(t *testing.T) {
	t.Setenv("AWS_ACCESS_KEY_ID", "key") // of the nodes, too
	t.Setenv("AWS_SECRET_ACCESS_KEY", "secret")
	backend := s3mem.New()
	if err := backend.CreateBucket("backups"); err != nil {
		t.Fatal(err)
	}
	s := &slowStore{Handler: gofakes3.New(backend).Server(), first: make(chan struct{})}
	server := httptest.NewServer(s)
	defer server.Close()
	place := "s3://backups/prod?region=here&endpoint=" + server.URL

	bin := binary(t)
	c, ctx := start(t, bin, 3, "--initial-splits", "10,20,30,40,50,60,70,80,90,a,b,c,d,e,f")
	cli, err := clientv3.New(clientv3.Config{Endpoints: c.Endpoints(), Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	defer cli.Close()
	for i := range 256 {
		if _, err := cli.Put(ctx, fmt.Sprintf("%02x", i), strings.Repeat("x", i)); err != nil {
			t.Fatal(err)
		}
	}
	pontoon := func(args ...string) string {
		t.Helper()
		cmd := exec.CommandContext(ctx, bin, append(args, "--endpoints", strings.Join(c.Endpoints(), ","))...)
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("pontoon %s: %v\n%s", strings.Join(args, " "), err, out)
		}
		return string(out)
	}
	killed := make(chan error, 1)
	go func() {
		select {
		case <-s.first:
			killed <- c.sequencer(ctx, bin).Kill()
		case <-ctx.Done():
			killed <- ctx.Err()
		}
	}()
	t.Log(pontoon("backup", "create", place))
	if err := <-killed; err != nil {
		t.Fatal(err)
	}
	out := pontoon("backup", "verify", place, "--restore")
	if !strings.Contains(out, "matches the cluster") {
		t.Error(out)
	}
	c.Stop()

	// A new cluster begins with the backup. Its revisions are behind all that clients have seen.
	restored, ctx := start(t, bin, 3, "--import", place)
	for _, n := range restored.Nodes {
		got := allKeys(ctx, t, n.Client)
		if len(got.Kvs) != 256 || got.Header.Revision < 1e9 {
			t.Errorf("%s has %d keys at revision %d", n.Name, len(got.Kvs), got.Header.Revision)
		}
		for i, kv := range got.Kvs {
			if string(kv.Key) != fmt.Sprintf("%02x", i) || len(kv.Value) != i {
				t.Errorf("%s: %q has %d bytes", n.Name, kv.Key, len(kv.Value))
			}
		}
	}
}

func allKeys(ctx context.Context, t *testing.T, endpoint string) *clientv3.GetResponse {
	t.Helper()
	cli, err := clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	defer cli.Close()
	resp, err := cli.Get(ctx, "", clientv3.WithPrefix())
	if err != nil {
		t.Fatal(err)
	}
	return resp
}

// sequencer returns the node that gives out revisions, and makes the backups.
func (c *Cluster) sequencer(ctx context.Context, bin string) *Node {
	args := []string{"cluster", "status", "-o", "json", "--endpoints", c.Nodes[0].Client}
	out, err := exec.CommandContext(ctx, bin, args...).Output()
	var st struct{ Sequencer string }
	if jsonErr := json.Unmarshal(out, &st); jsonErr != nil {
		panic(fmt.Sprintf("cluster status: %v: %s", err, out))
	}
	for _, n := range c.Nodes {
		if n.Name == st.Sequencer {
			return n
		}
	}
	return c.Nodes[0]
}

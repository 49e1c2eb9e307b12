package keyscmd

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/admincmd"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/servercmd"
	"github.com/pontoon-kv/pontoon/internal/testing/testport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// asPontoon makes the test binary act as pontoon, so that tests can send real signals to nodes and commands.
const asPontoon = "KEYSCMD_TEST_AS_PONTOON"

func TestMain(m *testing.M) {
	if os.Getenv(asPontoon) == "" {
		os.Exit(m.Run())
	}
	go func() { // the pipe closes if the test dies
		_, _ = io.Copy(io.Discard, os.Stdin)
		os.Exit(1)
	}()
	root := cli.NewRoot(append(append(servercmd.Commands(), admincmd.Commands()...), Command())...)
	os.Exit(cli.Run(root, os.Args[1:], strings.NewReader(""), os.Stdout, os.Stderr))
}

func pontoon(t *testing.T, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(t.Context(), os.Args[0], args...)
	cmd.Env = append(os.Environ(), asPontoon+"=1")
	if _, err := cmd.StdinPipe(); err != nil {
		t.Fatal(err)
	}
	return cmd
}

// cluster has four processes and three replicas, with auth and the tenant blue. All passwords are "pw".
type cluster struct {
	t         *testing.T
	args      [][]string
	nodes     []*exec.Cmd
	endpoints []string
	root      *clientv3.Client
}

func startCluster(t *testing.T, splits string) *cluster {
	const size = 4
	c := &cluster{t: t, nodes: make([]*exec.Cmd, size)}
	var members []string
	for i := range size {
		name, client, peer := fmt.Sprint("n", i), c.freeURL(), c.freeURL()
		members = append(members, name+"="+peer)
		c.endpoints = append(c.endpoints, client)
		c.args = append(c.args, []string{
			"server", "--name", name, "--data-dir", filepath.Join(t.TempDir(), name), "--log-level=fatal",
			"--listen-client-urls", client, "--advertise-client-urls", client,
			"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
			"--replicas=3", "--initial-splits", splits, "--bcrypt-cost=4", "--heartbeat-interval=50", "--election-timeout=500",
		})
	}
	t.Cleanup(func() {
		for i := range c.nodes {
			c.kill(i)
		}
	})
	for i := range size {
		c.args[i] = append(c.args[i], "--initial-cluster", strings.Join(members, ","))
		c.start(i)
	}
	anyone := c.client("", c.endpoints...)
	for i := range size {
		c.awaitNode(i, "")
	}
	c.must(anyone.UserAdd(t.Context(), "root", "pw"))
	c.must(anyone.UserGrantRole(t.Context(), "root", "root"))
	c.must(anyone.AuthEnable(t.Context()))
	c.root = c.client("root", c.endpoints...)
	tenants := pontoonpb.NewTenantsClient(c.root.ActiveConnection())
	c.must(tenants.TenantCreate(t.Context(), &pontoonpb.TenantCreateRequest{Name: "blue", Password: "pw"}))
	return c
}

func (c *cluster) must(_ any, err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// retry repeats a request until it succeeds. Any goroutine may call it.
func (c *cluster) retry(request func(context.Context) error) {
	c.t.Helper()
	for deadline := time.Now().Add(2 * time.Minute); ; time.Sleep(20 * time.Millisecond) {
		ctx, cancel := context.WithTimeout(c.t.Context(), 20*time.Second)
		err := request(ctx)
		cancel()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			c.t.Error(err)
			return
		}
	}
}

func (c *cluster) freeURL() string {
	port, release, err := testport.Reserve()
	c.must(port, err)
	c.t.Cleanup(release)
	return fmt.Sprint("http://127.0.0.1:", port)
}

func (c *cluster) client(user string, endpoints ...string) (client *clientv3.Client) {
	c.retry(func(context.Context) (err error) {
		cfg := clientv3.Config{Endpoints: endpoints, Username: user, Password: "pw", DialTimeout: 20 * time.Second, Logger: zap.NewNop()}
		client, err = clientv3.New(cfg)
		return err
	})
	if client == nil {
		c.t.FailNow()
	}
	c.t.Cleanup(func() { _ = client.Close() })
	return client
}

func (c *cluster) start(i int) {
	c.nodes[i] = pontoon(c.t, c.args[i]...)
	c.nodes[i].Stderr = os.Stderr
	c.must(nil, c.nodes[i].Start())
}

func (c *cluster) awaitNode(i int, user string) {
	c.retry(func(ctx context.Context) error { // etcd's client would wait a second before it dials again
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", strings.TrimPrefix(c.endpoints[i], "http://"))
		if err != nil {
			return err
		}
		return conn.Close()
	})
	client := c.client(user, c.endpoints[i])
	c.retry(func(ctx context.Context) error {
		_, err := client.Get(ctx, "", clientv3.WithPrefix(), clientv3.WithCountOnly())
		return err
	})
}

func (c *cluster) kill(i int) {
	if node := c.nodes[i]; node != nil {
		_ = node.Process.Kill()
		_ = node.Wait()
		c.nodes[i] = nil
	}
}

// restartKilled returns once all nodes serve.
func (c *cluster) restartKilled() {
	for i, node := range c.nodes {
		if node == nil {
			c.start(i)
			c.awaitNode(i, "root")
		}
	}
}

// leaderOf returns the node that leads the range of a key.
func (c *cluster) leaderOf(key string) (leader int) {
	c.retry(func(ctx context.Context) error {
		ranges, err := pontoonpb.NewAdminClient(c.root.ActiveConnection()).RangeList(ctx, &pontoonpb.RangeListRequest{UserOnly: true})
		if err != nil {
			return err
		}
		members, err := c.root.MemberList(ctx)
		if err != nil {
			return err
		}
		for _, r := range ranges.Ranges {
			span := ids.Span{Start: r.Range.Start, End: r.Range.End}
			for _, m := range members.Members {
				if m.ID == r.Leader && span.Contains(ids.UserKey([]byte(key))) {
					_, err := fmt.Sscanf(m.Name, "n%d", &leader)
					return err
				}
			}
		}
		return fmt.Errorf("%q has no leader", key)
	})
	return leader
}

// admin runs a command as root.
func (c *cluster) admin(args ...string) {
	cmd := pontoon(c.t, append(args, "--user=root:pw", "--endpoints", strings.Join(c.endpoints, ","))...)
	if out, err := cmd.CombinedOutput(); err != nil {
		c.t.Fatalf("pontoon %q: %v\n%s", args, err, out)
	}
}

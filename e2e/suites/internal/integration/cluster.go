// Package integration stands in for etcd's framework/integration package. That one runs etcd's server inside the
// test; this one has the same names, and starts Pontoon processes. It has only what the listed tests use.
//
// The members have fixed ports, so the tests must run in a network namespace of their own.
package integration

import (
	"context"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

var binDir = flag.String("bin-dir", "", "directory in which the server binary is named etcd")

// The values of etcd's framework.
const (
	ThroughProxy       = false
	RequestWaitTimeout = 5 * time.Second
	tickMillis         = 10
)

// electionTicks is three times etcd's 10, because separate processes stall for longer on a busy machine.
const electionTicks = 30

// ClusterConfig describes a cluster. Zero values are the defaults.
type ClusterConfig struct {
	Size                                               int
	UseBridge                                          bool // ignored: no listed test cuts a connection
	MaxRequestBytes                                    uint
	QuotaBackendBytes                                  int64
	ClientMaxCallSendMsgSize, ClientMaxCallRecvMsgSize int
}

// Cluster is a running cluster, with one client for each member.
type Cluster struct{ Members []*Member }

// Member is one server. Changes to its fields apply at the next Restart.
type Member struct {
	ElectionTicks     int
	QuotaBackendBytes int64

	url    string
	args   []string
	cmd    *exec.Cmd // nil while it is stopped
	client *clientv3.Client
}

// BeforeTest does nothing. In etcd it checks the in-process server for leaked goroutines.
func BeforeTest(*testing.T) {}

// NewCluster starts a cluster, and waits until every member serves linearizable reads.
func NewCluster(t *testing.T, cfg *ClusterConfig) *Cluster {
	t.Helper()
	url := func(port, i int) string { return fmt.Sprintf("http://127.0.0.1:%d", port+10*i) }
	var initial []string
	for i := range cfg.Size {
		initial = append(initial, fmt.Sprintf("m%d=%s", i, url(2380, i)))
	}
	c := &Cluster{}
	for i := range cfg.Size {
		m := &Member{ElectionTicks: electionTicks, QuotaBackendBytes: cfg.QuotaBackendBytes, url: url(2379, i)}
		m.args = []string{
			fmt.Sprintf("--name=m%d", i), "--data-dir=" + t.TempDir(), "--log-level=warn",
			"--initial-splits=b,c,foo5,p", // the tests' keys lie in several ranges
			"--listen-client-urls=" + m.url, "--advertise-client-urls=" + m.url,
			"--listen-peer-urls=" + url(2380, i), "--initial-advertise-peer-urls=" + url(2380, i),
			"--initial-cluster=" + strings.Join(initial, ","),
		}
		if cfg.MaxRequestBytes > 0 {
			m.args = append(m.args, fmt.Sprint("--max-request-bytes=", cfg.MaxRequestBytes))
		}
		m.Restart(t)
		c.Members = append(c.Members, m)
	}
	t.Cleanup(func() { c.Terminate(t) })
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for _, m := range c.Members {
		var err error
		m.client, err = clientv3.New(clientv3.Config{
			Endpoints: []string{m.url}, Logger: zap.NewNop(),
			MaxCallSendMsgSize: cfg.ClientMaxCallSendMsgSize, MaxCallRecvMsgSize: cfg.ClientMaxCallRecvMsgSize,
		})
		if err == nil {
			_, err = m.client.Get(ctx, "ready")
		}
		if err != nil {
			t.Fatalf("%s failed to start: %v", m.url, err)
		}
	}
	return c
}

// Client returns the client of a member.
func (c *Cluster) Client(i int) *clientv3.Client { return c.Members[i].client }

// RandClient returns the client of any member.
func (c *Cluster) RandClient() *clientv3.Client { return c.Client(rand.N(len(c.Members))) }

// TakeClient makes the caller responsible for closing a member's client.
func (c *Cluster) TakeClient(i int) { c.Members[i].client = nil }

// Terminate closes the clients and kills the members.
func (c *Cluster) Terminate(*testing.T) {
	for _, m := range c.Members {
		if m.client != nil {
			_ = m.client.Close()
			m.client = nil
		}
		m.signal(syscall.SIGKILL)
	}
}

// Restart starts a member that is stopped.
func (m *Member) Restart(t *testing.T) {
	t.Helper()
	m.cmd = exec.Command(filepath.Join(*binDir, "etcd"), append(slices.Clone(m.args),
		fmt.Sprint("--heartbeat-interval=", tickMillis), fmt.Sprint("--election-timeout=", m.ElectionTicks*tickMillis),
		fmt.Sprint("--quota-backend-bytes=", m.QuotaBackendBytes))...)
	m.cmd.Stderr = t.Output()
	if err := m.cmd.Start(); err != nil {
		t.Fatal(err)
	}
}

// Stop shuts a member down gracefully.
func (m *Member) Stop(*testing.T) { m.signal(syscall.SIGTERM) }

func (m *Member) signal(s syscall.Signal) {
	if m.cmd != nil {
		_ = m.cmd.Process.Signal(s)
		_ = m.cmd.Wait()
		m.cmd = nil
	}
}

// Metric returns the value of the first series with a name and some labels, or "" if there is none.
func (m *Member) Metric(name string, labels ...string) (string, error) {
	resp, err := http.Get(m.url + "/metrics")
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	for line := range strings.SplitSeq(string(text), "\n") {
		lacks := func(label string) bool { return !strings.Contains(line, label) }
		if strings.HasPrefix(line, name) && !slices.ContainsFunc(labels, lacks) {
			return line[strings.LastIndexByte(line, ' ')+1:], nil
		}
	}
	return "", err
}

// GRPCAPI has the generated gRPC clients, which neither retry nor convert errors.
type GRPCAPI struct {
	KV    pb.KVClient
	Lease pb.LeaseClient
}

// ToGRPC returns the generated clients for the connection of a client.
func ToGRPC(c *clientv3.Client) GRPCAPI {
	return GRPCAPI{KV: pb.NewKVClient(c.ActiveConnection()), Lease: pb.NewLeaseClient(c.ActiveConnection())}
}

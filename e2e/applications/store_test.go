package applications

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/proc"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

var (
	enabled     = flag.Bool("applications.run", false, "run the tests, which need the applications on PATH")
	pontoonFlag = flag.String("applications.pontoon", "", "absolute path of the binary to test (default: build it)")
)

const nodes, replicas = 6, 3

// store is the cluster under an application.
type store struct {
	*proc.Cluster
	t       *testing.T
	dir     string // data and logs, also of the application
	pontoon string
	client  *clientv3.Client
	began   time.Time
}

// newStore prepares the nodes and starts none. Its directory is kept if the test fails.
func newStore(t *testing.T, size int, args ...string) *store {
	if !*enabled {
		t.Skip("needs -applications.run; see .ci/applications")
	}
	dir, err := os.MkdirTemp("", "pontoon-"+strings.ReplaceAll(t.Name(), "/", "-")+"-")
	must(t, err)
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the logs are in %s", dir)
			return
		}
		must(t, os.RemoveAll(dir))
	})
	s := &store{t: t, dir: dir, pontoon: *pontoonFlag, began: time.Now()}
	if s.pontoon == "" {
		s.pontoon, err = proc.Build(t.TempDir())
		must(t, err)
	}
	s.Cluster, err = proc.NewCluster(s.pontoon, dir, size, args...)
	must(t, err)
	t.Cleanup(s.Stop)
	s.client, err = clientv3.New(clientv3.Config{Endpoints: s.Endpoints(), Logger: zap.NewNop()})
	must(t, err)
	t.Cleanup(func() { _ = s.client.Close() })
	return s
}

func layout(splits ...string) []string {
	return []string{"--replicas", fmt.Sprint(replicas), "--initial-splits", strings.Join(splits, ",")}
}

// startStore starts a cluster whose ranges are split at the given keys.
func startStore(t *testing.T, splits ...string) *store {
	s := newStore(t, nodes, layout(splits...)...)
	s.start()
	s.configure("freeMin=0.001") // a node whose disk is nearly full would get no new replicas
	s.awaitRanges(len(splits) + 1)
	return s
}

func (s *store) start() {
	ctx, cancel := context.WithTimeout(s.t.Context(), 2*time.Minute)
	defer cancel()
	must(s.t, s.Start(ctx))
}

func (s *store) admin(ctx context.Context, args ...string) ([]byte, error) {
	var stderr strings.Builder
	cmd := s.command(ctx, s.pontoon, append(args, "--endpoints", strings.Join(s.Endpoints(), ","))...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("pontoon %v: %w: %s", args, err, &stderr)
	}
	return out, nil
}

func (s *store) configure(settings ...string) {
	_, err := s.admin(s.t.Context(), append([]string{"balance", "settings", "--yes"}, settings...)...)
	must(s.t, err)
}

// awaitRanges waits until the clients' keys have at least a number of ranges, and most have three replicas. The
// others may be moving.
func (s *store) awaitRanges(want int) {
	s.t.Helper()
	s.await(fmt.Sprint(want, " ranges"), time.Minute, func(ctx context.Context) error {
		var list struct {
			Ranges []struct{ Replicas []struct{} }
		}
		out, err := s.admin(ctx, "range", "list", "--user", "-o", "json") // without the lease ranges
		if err = cmp.Or(err, json.Unmarshal(out, &list)); err != nil {
			return err
		}
		settled := 0
		for _, r := range list.Ranges {
			if len(r.Replicas) == replicas {
				settled++
			}
		}
		if len(list.Ranges) < want || 2*settled <= len(list.Ranges) {
			return fmt.Errorf("there are %d, of which %d have %d replicas", len(list.Ranges), settled, replicas)
		}
		return nil
	})
}

// leader returns the node that etcd's clients see as the leader.
func (s *store) leader() (leader *proc.Node) {
	s.await("a leader", time.Minute, func(ctx context.Context) error {
		for _, leader = range s.Nodes {
			status, err := s.client.Status(ctx, leader.Client)
			if err != nil || status.Leader == status.Header.MemberId {
				return err
			}
		}
		return errors.New("no node leads")
	})
	return leader
}

func (s *store) restart(n *proc.Node) {
	must(s.t, n.Start())
	s.await(n.Name+" to be ready", time.Minute, n.WaitReady)
}

// grow adds a node.
func (s *store) grow() {
	n, err := s.Join()
	must(s.t, err)
	s.await(n.Name+" to join", time.Minute, n.WaitReady)
}

// await polls until try succeeds, and fails the test with its last error if that takes longer than limit.
func (s *store) await(what string, limit time.Duration, try func(context.Context) error) {
	s.t.Helper()
	for from := time.Now(); ; time.Sleep(500 * time.Millisecond) {
		ctx, cancel := context.WithTimeout(s.t.Context(), 30*time.Second)
		err := try(ctx)
		cancel()
		if err == nil {
			s.t.Logf("%4.0fs: waited %.1fs for %s", time.Since(s.began).Seconds(), time.Since(from).Seconds(), what)
			return
		}
		if time.Since(from) > limit {
			s.t.Fatalf("waited %v in vain for %s: %v", limit, what, err)
		}
	}
}

// write creates a file in the test's directory, and returns its path.
func (s *store) write(name, content string) string {
	path := filepath.Join(s.dir, name)
	must(s.t, os.WriteFile(path, []byte(content), 0o600))
	return path
}

func (s *store) freeAddress() string {
	port, err := proc.FreePort()
	must(s.t, err)
	return fmt.Sprint("127.0.0.1:", port)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

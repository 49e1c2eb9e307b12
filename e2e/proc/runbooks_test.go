package proc

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// The sequences in which the tools that manage etcd change its members.

var runbooksFlag = flag.Bool("proc.runbooks", false, "run the member changes of kubeadm, Cluster API, kubespray and Bitnami")

// runbook is a cluster whose members come and go. Each step writes a key, and checks all earlier ones.
type runbook struct {
	t       *testing.T
	ctx     context.Context
	c       *Cluster
	members []*Node
	steps   int64
}

func newRunbook(t *testing.T, members int) *runbook {
	if !*runbooksFlag {
		t.Skip("needs -proc.runbooks")
	}
	c, ctx := start(t, binary(t), members, "--initial-splits", "d,h,l")
	return &runbook{t: t, ctx: ctx, c: c, members: slices.Clone(c.Nodes)}
}

func (r *runbook) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

// at makes calls with a new client of one member, as the tools do, and with their usual timeout.
func (r *runbook) at(n *Node, f func(context.Context, *clientv3.Client) error) error {
	cli, err := clientv3.New(clientv3.Config{Endpoints: []string{n.Client}, Logger: zap.NewNop()})
	r.must(err)
	defer cli.Close()
	ctx, cancel := context.WithTimeout(r.ctx, 15*time.Second)
	defer cancel()
	return f(ctx, cli)
}

// retry repeats a step until it succeeds, where the tool does so.
func (r *runbook) retry(n *Node, f func(context.Context, *clientv3.Client) error) {
	r.t.Helper()
	for err := r.at(n, f); err != nil; err = r.at(n, f) {
		if r.ctx.Err() != nil {
			r.t.Fatalf("%s: %v", n.Name, err)
		}
		time.Sleep(200 * time.Millisecond)
	}
}

func (r *runbook) status(n *Node) (s *clientv3.StatusResponse) {
	r.t.Helper()
	r.must(r.at(n, func(ctx context.Context, cli *clientv3.Client) (err error) {
		s, err = cli.Status(ctx, n.Client)
		return err
	}))
	return s
}

// healthy is the health check of the tools: all members list the same started voters, and have a leader, no
// alarm and all keys.
func (r *runbook) healthy() {
	r.t.Helper()
	r.steps++
	began := time.Now()
	defer func() {
		r.t.Logf("step %d, %d members: done at %s, healthy after %v", r.steps, len(r.members), began.Format(time.TimeOnly), time.Since(began))
	}()
	r.retry(r.members[0], func(ctx context.Context, cli *clientv3.Client) error {
		_, err := cli.Put(ctx, fmt.Sprintf("%c%d", 'a'+r.steps*3%16, r.steps), "")
		return err
	})
	var want []string
	for _, n := range r.members {
		want = append(want, fmt.Sprint(n.Name, []string{n.Peer}, []string{n.Client}, false))
	}
	slices.Sort(want)
	for _, n := range r.members {
		r.retry(n, func(ctx context.Context, cli *clientv3.Client) error {
			list, err1 := cli.MemberList(ctx)
			alarms, err2 := cli.AlarmList(ctx)
			s, err3 := cli.Status(ctx, n.Client)
			keys, err4 := cli.Get(ctx, "", clientv3.WithPrefix())
			if err := cmp.Or(err1, err2, err3, err4); err != nil {
				return err
			}
			var got []string
			for _, m := range list.Members {
				got = append(got, fmt.Sprint(m.Name, m.PeerURLs, m.ClientURLs, m.IsLearner))
			}
			if keys.Count != r.steps {
				r.t.Fatalf("%s has %d of %d keys", n.Name, keys.Count, r.steps)
			}
			if slices.Sort(got); !slices.Equal(got, want) {
				return fmt.Errorf("it lists %q; want %q", got, want)
			}
			if len(alarms.Alarms)+len(s.Errors) > 0 || s.Leader == 0 {
				return fmt.Errorf("alarms %v, status %v", alarms.Alarms, s)
			}
			return nil
		})
	}
}

// add adds a node as a member, and starts it with the flags that the response implies.
func (r *runbook) add(n *Node, learner bool) (id uint64) {
	r.t.Helper()
	r.must(r.at(r.members[0], func(ctx context.Context, cli *clientv3.Client) error {
		add := cli.MemberAdd
		if learner {
			add = cli.MemberAddAsLearner
		}
		resp, err := add(ctx, []string{n.Peer})
		if err != nil {
			return err
		}
		// kubespray and kubeadm repeat the call, and take this error for success.
		if _, err := add(ctx, []string{n.Peer}); !errors.Is(err, rpctypes.ErrPeerURLExist) {
			return fmt.Errorf("second member add: %v", err)
		}
		var initial []string
		for _, m := range resp.Members {
			initial = append(initial, cmp.Or(m.Name, n.Name)+"="+m.PeerURLs[0])
		}
		id = resp.Member.ID
		n.AddFlags("--initial-cluster-state=existing", "--initial-cluster", strings.Join(initial, ","))
		return n.Start()
	}))
	r.members = append(r.members, n)
	return id
}

func (r *runbook) newNode() *Node {
	n, err := r.c.newNode(len(r.c.Nodes) + 1)
	r.must(err)
	r.c.Nodes = append(r.c.Nodes, n)
	return n
}

// join is kubeadm's: a learner that is promoted as soon as that is accepted.
func (r *runbook) join() *Node {
	r.t.Helper()
	n := r.newNode()
	id := r.add(n, true)
	r.retry(r.members[0], func(ctx context.Context, cli *clientv3.Client) error {
		_, err := cli.MemberPromote(ctx, id)
		return err
	})
	r.healthy()
	return n
}

// remove removes a member at another node, or at itself.
func (r *runbook) remove(n *Node, id uint64, at *Node) {
	r.t.Helper()
	r.retry(at, func(ctx context.Context, cli *clientv3.Client) error {
		if _, err := cli.MemberRemove(ctx, id); !errors.Is(err, rpctypes.ErrMemberNotFound) {
			return err
		}
		return nil
	})
	r.members = slices.DeleteFunc(r.members, func(m *Node) bool { return m == n })
}

// destroy is the end of a machine.
func (r *runbook) destroy(n *Node) {
	r.must(n.Kill())
	r.must(os.RemoveAll(n.Dir))
}

func TestRunbookKubeadm(t *testing.T) {
	r := newRunbook(t, 1)
	r.healthy()
	r.join()
	r.join()
	for _, n := range r.members { // upgrade: the new manifest lists only the node itself
		r.must(n.Stop(time.Minute))
		n.AddFlags("--initial-cluster-state=new", "--initial-cluster", n.Name+"="+n.Peer)
		r.must(n.Start())
		r.must(n.WaitReady(r.ctx))
		r.healthy()
	}
	for len(r.members) > 1 { // reset, beginning with the first control plane
		n := r.members[0]
		r.remove(n, r.status(n).Header.MemberId, r.members[1])
		r.destroy(n)
		r.healthy()
	}
}

// TestRunbookClusterAPI replaces all three machines, each by scaling up first.
func TestRunbookClusterAPI(t *testing.T) {
	r := newRunbook(t, 3)
	for _, old := range slices.Clone(r.members) {
		newest := r.join()
		s, target := r.status(old), r.status(newest).Header.MemberId
		if s.Leader == s.Header.MemberId {
			r.must(r.at(old, func(ctx context.Context, cli *clientv3.Client) error {
				_, err := cli.MoveLeader(ctx, target)
				return err
			}))
		}
		r.remove(old, s.Header.MemberId, newest)
		r.destroy(old)
		r.healthy()
	}
}

// TestRunbookKubespray scales up with voters, takes a backup, and replaces a machine that is lost.
func TestRunbookKubespray(t *testing.T) {
	r := newRunbook(t, 1)
	for range 2 {
		r.add(r.newNode(), false)
		r.healthy()
	}
	r.must(r.at(r.members[2], func(ctx context.Context, cli *clientv3.Client) error {
		snapshot, err := cli.SnapshotWithVersion(ctx)
		if err == nil {
			_, err = io.Copy(io.Discard, snapshot.Snapshot)
		}
		return err
	}))
	lost := r.members[0]
	id := r.status(lost).Header.MemberId
	r.destroy(lost)
	r.remove(lost, id, r.members[1])
	r.add(lost, false) // the same name and address
	r.healthy()
}

// bitnamiLines are the log lines that end the trial start of the Bitnami image.
var bitnamiLines = regexp.MustCompile(`established TCP streaming connection with remote peer|` +
	`the member has been permanently removed from the cluster|"error":"cluster ID mismatch"`)

// trial starts a node until it logs one of bitnamiLines, and returns all that it has logged of them.
func (r *runbook) trial(n *Node) string {
	r.t.Helper()
	r.must(os.Remove(n.Log))
	r.must(n.Start())
	for !bitnamiLines.MatchString(n.LogTail(1000)) {
		if r.ctx.Err() != nil {
			r.t.Fatalf("the start script waits for ever:\n%s", n.LogTail(20))
		}
		time.Sleep(20 * time.Millisecond)
	}
	r.must(n.Stop(time.Minute))
	return strings.Join(bitnamiLines.FindAllString(n.LogTail(1000), -1), "\n")
}

func TestRunbookBitnami(t *testing.T) {
	r := newRunbook(t, 3)
	r.healthy()
	n := r.members[2]
	id := r.status(n).Header.MemberId
	r.must(n.Stop(time.Minute))
	if got := r.trial(n); strings.Contains(got, "removed") || strings.Contains(got, "mismatch") {
		t.Fatalf("the script would wipe a member: %s", got)
	}
	r.remove(n, id, r.members[0])
	if got := r.trial(n); !strings.Contains(got, "permanently removed") {
		t.Fatalf("the script would keep the data of a removed member: %s", got)
	}
	r.destroy(n)
	r.add(n, false)
	r.healthy()

	// The chart is installed again, and one of the old volumes is still there.
	r.c.Stop()
	for _, other := range r.members[:2] {
		r.destroy(other)
		other.AddFlags("--initial-cluster-token=reinstalled",
			"--initial-cluster", fmt.Sprintf("n1=%s,n2=%s", r.members[0].Peer, r.members[1].Peer))
		r.must(other.Start())
	}
	r.must(r.members[0].WaitReady(r.ctx))
	if got := r.trial(n); !strings.Contains(got, "cluster ID mismatch") {
		t.Errorf("the script would keep the data of another cluster: %s", got)
	}
}

// TestProbesWhileJoining: the kubelet must not kill a node that waits for the cluster that it is to join.
func TestProbesWhileJoining(t *testing.T) {
	t.Parallel()
	c, err := NewCluster(binary(t), t.TempDir(), 1)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Stop)
	n, err := c.Join()
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 25*time.Second) // the node gives up after 30 s
	defer cancel()
	for path, want := range map[string]int{"/livez": 200, "/readyz": 503} {
		for code := 0; code != want; time.Sleep(20 * time.Millisecond) {
			req, _ := http.NewRequestWithContext(ctx, http.MethodGet, n.Client+path, nil)
			resp, err := http.DefaultClient.Do(req)
			if ctx.Err() != nil {
				t.Fatalf("%s: %d, %v; want %d", path, code, err, want)
			}
			if err == nil {
				code = resp.StatusCode
				_ = resp.Body.Close()
			}
		}
	}
	if err := errors.Join(c.Nodes[0].Start(), n.WaitReady(t.Context())); err != nil {
		t.Errorf("once the cluster is there: %v", err)
	}
}

package monotonic

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/pontoon-kv/pontoon/e2e/peers/embedded"
	"github.com/pontoon-kv/pontoon/e2e/peers/official"
	"github.com/pontoon-kv/pontoon/e2e/proc"
)

// life is a cluster, and the greatest numbers that its clients have seen.
type life struct {
	*proc.Cluster
	t     *testing.T
	token string

	id, term, index uint64
	revision        int64
}

func (l *life) must(err error) {
	l.t.Helper()
	if err != nil {
		l.t.Fatal(err)
	}
}

// begin starts an etcd cluster whose term and index are well above those of a new one.
func begin(t *testing.T, etcd string, members int) *life {
	dir := t.TempDir()
	c, err := proc.NewCluster(etcd, dir, members, "--heartbeat-interval=50", "--election-timeout=500")
	l := &life{Cluster: c, t: t, token: filepath.Base(dir)}
	l.must(err)
	t.Cleanup(c.Stop)
	l.start(etcd, c.Nodes...)
	l.retry("elections", func() error {
		l.rotateLeader()
		if term := l.call(c.Nodes[0], status, false).(*pb.StatusResponse).RaftTerm; term < 10 {
			return fmt.Errorf("the term is only %d", term)
		}
		return nil
	})
	for range 50 { // these raise the index, but not the revision
		l.call(c.Nodes[0], grant, false)
	}
	l.check("in etcd", c.Nodes...)
	return l
}

func (l *life) start(bin string, nodes ...*proc.Node) {
	l.t.Helper()
	ctx, cancel := context.WithTimeout(l.t.Context(), 2*time.Minute)
	defer cancel()
	for _, n := range nodes {
		n.Use(bin)
		l.must(n.Start())
	}
	for _, n := range nodes {
		l.must(n.WaitReady(ctx))
	}
}

func (l *life) kill(nodes ...*proc.Node) {
	for _, n := range nodes {
		l.must(n.Kill())
	}
}

// method is one of etcd's methods, with a request and an empty response.
type method struct {
	name, path string // in gRPC and in JSON
	req, resp  proto.Message
}

var (
	key    = []byte("key")
	grant  = method{"Lease/LeaseGrant", "lease/grant", &pb.LeaseGrantRequest{TTL: 3600}, &pb.LeaseGrantResponse{}}
	status = method{"Maintenance/Status", "maintenance/status", &pb.StatusRequest{}, &pb.StatusResponse{}}
	// The first is a write, after which even a member of etcd has applied all that others have reported.
	checked = []method{
		{"KV/Put", "kv/put", &pb.PutRequest{Key: key}, &pb.PutResponse{}},
		{"KV/Range", "kv/range", &pb.RangeRequest{Key: key}, &pb.RangeResponse{}},
		{"KV/Range", "kv/range", &pb.RangeRequest{Key: key, Serializable: true}, &pb.RangeResponse{}},
		{"KV/Txn", "kv/txn", &pb.TxnRequest{}, &pb.TxnResponse{}},
		{"Cluster/MemberList", "cluster/member/list", &pb.MemberListRequest{}, &pb.MemberListResponse{}},
		{"Auth/AuthStatus", "auth/status", &pb.AuthStatusRequest{}, &pb.AuthStatusResponse{}},
		grant, status,
	}
)

// try sends a request once. The client of package embedded would clear the fields that are compared here.
func (l *life) try(n *proc.Node, m method, json bool) (proto.Message, error) {
	ctx, cancel := context.WithTimeout(l.t.Context(), 5*time.Second)
	defer cancel()
	resp := proto.Clone(m.resp)
	if !json {
		conn := embedded.Dial(l.t, strings.TrimPrefix(n.Client, "http://"))
		defer conn.Close()
		return resp, conn.Invoke(ctx, "/etcdserverpb."+m.name, m.req, resp)
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, n.Client+"/v3/"+m.path, strings.NewReader(protojson.Format(m.req)))
	l.must(err)
	answer, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, err
	}
	defer answer.Body.Close()
	body, err := io.ReadAll(answer.Body)
	if err != nil || answer.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s: %s, %v", answer.Status, body, err)
	}
	return resp, protojson.Unmarshal(body, resp)
}

// retry repeats a step until it succeeds.
func (l *life) retry(what string, step func() error) {
	l.t.Helper()
	end := time.Now().Add(time.Minute)
	for err := step(); err != nil; err = step() {
		if time.Now().After(end) {
			l.t.Fatalf("%s: %v", what, err)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func (l *life) call(n *proc.Node, m method, json bool) (resp proto.Message) {
	l.t.Helper()
	l.retry(n.Name+", "+m.name, func() (err error) {
		resp, err = l.try(n, m, json)
		return err
	})
	return resp
}

// rotateLeader asks every member to hand the leadership to the next. Those that do not lead refuse.
func (l *life) rotateLeader() {
	for i, n := range l.Nodes {
		next := l.call(l.Nodes[(i+1)%len(l.Nodes)], status, false).(*pb.StatusResponse).Header.MemberId
		_, _ = l.try(n, method{"Maintenance/MoveLeader", "", &pb.MoveLeaderRequest{TargetID: next}, &pb.MoveLeaderResponse{}}, false)
	}
}

// check sends requests of each service to each node, in gRPC and in JSON.
func (l *life) check(when string, nodes ...*proc.Node) {
	l.t.Helper()
	for _, n := range nodes {
		for _, json := range []bool{false, true} {
			for _, m := range checked {
				l.observe(fmt.Sprintf("%s, %s, %s", when, n.Name, m.name), l.call(n, m, json))
			}
		}
	}
	l.t.Logf("%s: term %d, index %d, revision %d", when, l.term, l.index, l.revision)
}

func (l *life) observe(what string, resp proto.Message) {
	l.t.Helper()
	h := resp.(interface{ GetHeader() *pb.ResponseHeader }).GetHeader()
	_, members := resp.(*pb.MemberListResponse) // it has no revision
	if l.id != 0 && h.ClusterId != l.id || h.RaftTerm < l.term || h.Revision < l.revision && !members {
		l.t.Fatalf("%s: %v after cluster %d, term %d, revision %d", what, h, l.id, l.term, l.revision)
	}
	l.id, l.term, l.revision = h.ClusterId, h.RaftTerm, max(l.revision, h.Revision)
	if s, ok := resp.(*pb.StatusResponse); ok {
		if s.RaftTerm < l.term || s.RaftAppliedIndex < l.index || s.RaftIndex < s.RaftAppliedIndex {
			l.t.Fatalf("%s: %v after term %d, index %d", what, s, l.term, l.index)
		}
		l.index = s.RaftAppliedIndex
	}
}

// migrate restarts all members with another program, and then takes them through elections and crashes.
func (l *life) migrate(bin string) {
	l.Stop()
	l.start(bin, l.Nodes...)
	l.check("after the migration", l.Nodes...)
	l.rotateLeader()
	l.check("after elections", l.Nodes...)
	for _, n := range l.Nodes {
		l.kill(n)
		l.start(bin, n)
		l.check("after a crash", n)
	}
}

// run repeats a command until it succeeds. A recovery, for one, fails until the nodes have noticed the loss.
func (l *life) run(bin string, args ...string) {
	l.t.Helper()
	l.retry(strings.Join(args, " "), func() error {
		if out, err := exec.CommandContext(l.t.Context(), bin, args...).CombinedOutput(); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
}

func TestNumbersNeverFall(t *testing.T) {
	if testing.Short() {
		t.Skip("runs clusters of real processes for about a minute")
	}
	bins := map[string]string{}
	for _, name := range []string{"etcd", "pontoon"} {
		bin, err := official.Build(name, t.TempDir())
		if err != nil {
			t.Fatal(err)
		}
		bins[name] = bin
	}
	// The same steps with etcd show that the checks demand no more than etcd keeps.
	for name, bin := range bins {
		t.Run("force-new-cluster/"+name, func(t *testing.T) {
			l := begin(t, bins["etcd"], 3)
			l.migrate(bin)
			last := l.Nodes[2]
			l.Stop()
			last.AddFlags("--force-new-cluster")
			l.start(bin, last)
			l.check("in the new cluster", last)
		})
	}
	// etcd has no online recovery, and its term falls in a restore.
	t.Run("recover and restore", func(t *testing.T) {
		t.Setenv("PONTOON_REPLICAS", "3")
		l, pontoon, snapshot := begin(t, bins["etcd"], 4), bins["pontoon"], filepath.Join(t.TempDir(), "snapshot.db")
		l.migrate(pontoon)
		l.run(pontoon, "snapshot", "save", snapshot, "--endpoints", l.Nodes[0].Client)
		l.kill(l.Nodes[:2]...)
		l.run(pontoon, "range", "recover", "--yes", "--endpoints", l.Nodes[2].Client)
		l.check("after the recovery", l.Nodes[2:]...)

		var initial []string
		for _, n := range l.Nodes {
			initial = append(initial, n.Name+"="+n.Peer)
		}
		for range 2 { // the second restore of a file has to get past the first
			l.Stop()
			for _, n := range l.Nodes {
				l.must(os.RemoveAll(n.Dir))
				l.run(pontoon, "snapshot", "restore", snapshot, "--name", n.Name, "--data-dir", n.Dir,
					"--initial-advertise-peer-urls", n.Peer, "--initial-cluster", strings.Join(initial, ","),
					"--initial-cluster-token", l.token, "--bump-revision", fmt.Sprint(l.revision), "--mark-compacted")
			}
			l.start(pontoon, l.Nodes...)
			l.check("after a restore", l.Nodes...)
			l.rotateLeader()
			l.check("after more elections", l.Nodes...)
		}
	})
}

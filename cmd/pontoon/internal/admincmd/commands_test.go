package admincmd

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"
	"sigs.k8s.io/yaml"
)

// The expected output has times in UTC. No goroutine reads the variable yet.
func init() { time.Local = time.UTC }

// TestCommands plays the files in testdata/commands, each against a cluster of its own. The output has stdout
// first, then stderr, then the exit code if it is not 0.
//
//	pontoon            runs the command of each input line
//	cluster WORD…      causes a fault: silent=NODE, alarm, deaf, stuck, error=TEXT,
//	                   new (n1 has not reported to placement's leader yet), or reporting (it is about to);
//	                   well ends all faults.
//	                   upgrade=STATE: see fakeCluster.upgrade
func TestCommands(t *testing.T) {
	datadriven.Walk(t, "testdata/commands", func(t *testing.T, path string) {
		f := newFakeCluster()
		addr := f.serve(t)
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			switch d.Cmd {
			case "cluster":
				f.harm(d.CmdArgs)
				return ""
			case "pontoon":
				var all strings.Builder
				for line := range strings.SplitSeq(d.Input, "\n") {
					all.WriteString(runLine(t, line, addr))
				}
				return all.String()
			}
			t.Fatalf("unknown command %s", d.Cmd)
			return ""
		})
	})
}

func (f *fakeCluster) harm(words []datadriven.CmdArg) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, w := range words {
		switch w.Key {
		case "silent":
			f.silent = uint64(strings.Index("1234", w.Vals[0][1:]) + 10)
		case "new":
			f.unheard = 10
		case "reporting":
			f.unheard, f.reportsIn = 10, 3
		case "alarm":
			f.alarm = true
		case "deaf":
			f.planErr = status.Error(codes.Unavailable, "pontoon: placement has no leader")
		case "stuck":
			f.stuck = true
		case "stops":
			f.stops = true
		case "error":
			f.errors = w.Vals
		case "upgrade":
			f.upgrade = w.Vals[0]
		case "well":
			f.silent, f.unheard, f.alarm, f.planErr, f.stuck, f.errors = 0, 0, false, nil, false, nil
		}
	}
}

func newRootCommand() *cobra.Command { return cli.NewRoot(Commands()...) }

func run(args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	return cli.Run(newRootCommand(), cli.EtcdctlArgs(args), stdin, stdout, stderr)
}

func runLine(t *testing.T, line, addr string) string {
	var out, errs strings.Builder
	code := run(append(strings.Fields(line), "--endpoints="+addr), strings.NewReader(""), &out, &errs)
	if code == 0 && strings.Contains(line, "-o json") && !json.Valid([]byte(out.String())) {
		t.Errorf("pontoon %s: not JSON:\n%s", line, out.String())
	}
	if code == 0 && strings.Contains(line, "-o yaml") {
		if err := yaml.Unmarshal([]byte(out.String()), new(any)); err != nil {
			t.Errorf("pontoon %s: %v", line, err)
		}
	}
	text := out.String() + strings.Replace(errs.String(), "Cluster: "+addr+" (ID 0)\n", "", 1) // TestDryRun checks that line
	if code != 0 {
		text += fmt.Sprintf("exit code %d\n", code)
	}
	return strings.ReplaceAll(text, addr, "ADDR")
}

// TestAdminTLS: the commands use TLS with a node that requires it, and trust no other node.
func TestAdminTLS(t *testing.T) {
	dir := t.TempDir()
	info, err := transport.SelfCert(zap.NewNop(), dir, []string{"127.0.0.1:0"}, 1)
	if err != nil {
		t.Fatal(err)
	}
	cfg, err := info.ServerConfig()
	if err != nil {
		t.Fatal(err)
	}
	addr := newFakeCluster().serve(t, grpc.Creds(credentials.NewTLS(cfg)))
	for args, want := range map[string]int{
		"--cacert=" + info.CertFile + " --endpoints=" + addr:         0,
		"--cacert=" + info.CertFile + " --endpoints=https://" + addr: 0,
		"--endpoints=https://" + addr:                                1,
		"--endpoints=" + addr:                                        1,
		"--insecure-skip-tls-verify --endpoints=https://" + addr:     0,
		"--cacert=nowhere --endpoints=" + addr:                       2,
	} {
		var out, errs strings.Builder
		if code := run(strings.Fields("node list "+args), strings.NewReader(""), &out, &errs); code != want {
			t.Errorf("%s: code %d, want %d: %s", args, code, want, errs.String())
		}
	}
}

// TestClientVariables: the commands find the cluster by etcdctl's variables, by their own variables, and by
// flags. Flags win.
func TestClientVariables(t *testing.T) {
	addr := newFakeCluster().serve(t)
	for _, tc := range []struct {
		env, args string
		code      int
		out       string
	}{
		{"ETCDCTL_ENDPOINTS=" + addr, "node list", 0, "n1"},
		{"ETCDCTL_ENDPOINTS='" + addr + "'\r", "node list", 0, "n1"},
		{"PONTOON_ENDPOINTS=" + addr + " ETCDCTL_ENDPOINTS=127.0.0.1:1", "node list", 0, "n1"},
		{"ETCDCTL_ENDPOINTS=127.0.0.1:1", "node list --endpoints=" + addr, 0, "n1"},
		{"ETCDCTL_USER=u", "node list --endpoints=" + addr, 2, "requires a password"},
		{"ETCDCTL_PASSWORD=p", "node list --endpoints=" + addr, 2, "requires --user"},
		{"ETCDCTL_CACERT=nowhere", "node list --endpoints=" + addr, 2, "nowhere"},
		{"ETCDCTL_COMMAND_TIMEOUT=soon", "node list --endpoints=" + addr, 2, "ETCDCTL_COMMAND_TIMEOUT"},
	} {
		t.Run(tc.env, func(t *testing.T) {
			for kv := range strings.SplitSeq(tc.env, " ") {
				name, value, _ := strings.Cut(kv, "=")
				t.Setenv(name, value)
			}
			var out strings.Builder
			if code := run(strings.Fields(tc.args), strings.NewReader(""), &out, &out); code != tc.code || !strings.Contains(out.String(), tc.out) {
				t.Errorf("%s: code %d, want %d with %q: %s", tc.args, code, tc.code, tc.out, out.String())
			}
		})
	}
}

// TestDecommissionRefused: if a replica has nowhere to go, the node stays in service unless --no-wait is given.
func TestDecommissionRefused(t *testing.T) {
	longtest.Skip(t)
	f := newFakeCluster()
	f.stranded, f.stuck = true, true
	addr := f.serve(t)
	for _, tc := range []struct {
		flags, want string
		up          bool
	}{
		{"", "cannot move the replica of range 4 off n2: zone y has no other node. Nothing was changed", true},
		{" --no-wait", "continues in the background", false},
	} {
		got := runLine(t, "node decommission n2 --yes"+tc.flags, addr)
		f.mu.Lock()
		up := f.nodes[1].Node.State == pontoonpb.NodeState_NODE_UP
		f.mu.Unlock()
		if !strings.Contains(got, tc.want) || up != tc.up || strings.Contains(got, "exit code") != tc.up {
			t.Errorf("%+v: in service: %v\n%s", tc, up, got)
		}
	}
}

func TestReplicasPreviewNamesRules(t *testing.T) {
	f := newFakeCluster()
	f.settings["rule/"] = []byte(`{"prefix":"","replicas":5}`)
	const want = "Default replication factor: 3 now, 1 afterwards.\nThe rule for \"\" overrides it with 5 for all keys"
	if got := runLine(t, "balance settings replicas=1 --dry-run", f.serve(t)); !strings.Contains(got, want) {
		t.Errorf("no %q in\n%s", want, got)
	}
}

// judgingCluster has a fixed verdict.
type judgingCluster struct {
	*fakeCluster
	refusal string
}

func (c judgingCluster) Plan(ctx context.Context, q *pontoonpb.PlanQuery) (*pontoonpb.PlanReply, error) {
	p, err := unjudged{c.fakeCluster}.Plan(ctx, q)
	if q.Suppose != nil {
		p.Verdict = &pontoonpb.NodeVerdict{Refusal: c.refusal, SafeToStop: c.refusal == ""}
	}
	return p, err
}

// TestCommandsFollowVerdict: the server's verdict holds, whatever the state of the cluster suggests.
func TestCommandsFollowVerdict(t *testing.T) {
	refusing := judgingCluster{newFakeCluster(), "the server knows better"}
	addr := refusing.serveAs(t, refusing)
	for _, line := range []string{"node drain n2", "node decommission n2", "node decommission n2 --lost"} {
		if got := runLine(t, line+" --yes", addr); got != "pontoon: the server knows better\nexit code 1\n" {
			t.Errorf("%s: %s", line, got)
		}
	}
	allowing := judgingCluster{newFakeCluster(), ""}
	allowing.silent = 12
	if got := runLine(t, "node drain n2 --yes", allowing.serveAs(t, allowing)); !strings.Contains(got, "safe to stop") {
		t.Error(got)
	}
}

// TestChangeNeedsVerdict: a node older than 0.9.0 gives no verdict, and would make the change unchecked.
func TestChangeNeedsVerdict(t *testing.T) {
	f := newFakeCluster()
	addr := f.serveAs(t, unjudged{f})
	for _, line := range []string{"node drain n2", "node decommission n2", "node decommission n2 --lost"} {
		if got := runLine(t, line+" --yes", addr); !strings.Contains(got, errNoVerdict.Error()) {
			t.Errorf("%s: %s", line, got)
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if state := f.nodes[1].Node.State; state != pontoonpb.NodeState_NODE_UP {
		t.Errorf("n2 is %v", state)
	}
}

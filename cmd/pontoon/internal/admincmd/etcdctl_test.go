package admincmd

import (
	"context"
	"encoding/json"
	"net"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/golden"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

// TestEtcdctlFlags: every global flag of etcdctl is accepted with its default, as a flag, before the
// command and in the environment. e2e/peers makes the list.
func TestEtcdctlFlags(t *testing.T) {
	addr := newFakeCluster().serve(t)
	commands := []string{"node list", "node undrain n1", "version"}
	for line := range strings.Lines(golden.Read(t, "etcdctl-flags.txt")) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), " ")
		if name == "endpoints" {
			value = addr
		}
		for _, command := range commands {
			flag := "--" + name + "=" + value
			if got := runLine(t, command+" "+flag, addr); strings.Contains(got, "exit code") {
				t.Errorf("%s %s: %s", command, flag, got)
			}
			var out strings.Builder
			args := append([]string{flag}, strings.Fields(command+" --endpoints="+addr)...)
			if code := run(args, strings.NewReader(""), &out, &out); code != 0 {
				t.Errorf("%s: exit code %d: %s", args, code, out.String())
			}
			t.Run(name, func(t *testing.T) {
				t.Setenv("ETCDCTL_"+strings.ToUpper(strings.ReplaceAll(name, "-", "_")), value)
				if got := runLine(t, command, addr); strings.Contains(got, "exit code") {
					t.Error(got)
				}
			})
		}
	}
}

// TestEtcdctlHabits: what users of etcdctl type, and what their environment has.
func TestEtcdctlHabits(t *testing.T) {
	addr := newFakeCluster().serve(t)
	for _, tc := range []struct{ env, line, want string }{
		{"", "node show n1 -w json", `"name": "n1"`},
		{"", "node show n1 -w=json", `"name": "n1"`},
		{"", "-w json node show n1", `"name": "n1"`},
		{"", "node show -wfields n1", "\"name\" : \"n1\"\n"},
		{"", "node show n1 --write-out=fields", "\"writesPerSecond\" : 2.5\n"},
		{"", "node show n1 --write-out simple", "Node     n1, ID a"},
		{"", "node list -w protobuf", "use json"},
		{"", "node list --write-out xml", `"xml": expected one of table, `},
		{"", "node undrain n1 -w table", "already in service"},
		{"", "node undrain n1 -w json", `"node": "n1"`},
		{"", "console -w json", "supports only text"},
		{"", "version -w json", `"etcdAPI"`},
		{"ETCDCTL_WRITE_OUT=json", "node show n1", `"name": "n1"`},
		{"ETCDCTL_WRITE_OUT=json", "node show n1 -o table", "Node     n1, ID a"},
		{"ETCDCTL_WRITE_OUT=json", "node show n1 -w table", "Node     n1, ID a"},
		{"ETCDCTL_WRITE_OUT=json", "node undrain n1", "already in service"},
		{"ETCDCTL_WRITE_OUT=protobuf", "node show n1", `ETCDCTL_WRITE_OUT="protobuf": `},
		{"ETCDCTL_API=3", "node show n1", "Node     n1, ID a"},
		{"ETCDCTL_DIAL_TIMEOUT=soon", "node show n1", `ETCDCTL_DIAL_TIMEOUT="soon": `},
		{"", "member list", "etcdctl member works with this cluster; did you mean pontoon node list?"},
		{"", "get a", "etcdctl get works with this cluster"},
		{"", "node list -w xml", `invalid -w "xml": expected an interval`},
		{"", "nodes list", "did you mean pontoon node?"},
	} {
		t.Run(tc.env+" "+tc.line, func(t *testing.T) {
			if name, value, ok := strings.Cut(tc.env, "="); ok {
				t.Setenv(name, value)
			}
			if got := runLine(t, tc.line, addr); !strings.Contains(got, tc.want) {
				t.Errorf("%q is not in:\n%s", tc.want, got)
			}
		})
	}
}

// The variable must keep a preview out of standard output, as the flag does.
func TestFormatFromEnvironment(t *testing.T) {
	t.Setenv("ETCDCTL_WRITE_OUT", "json")
	addr := newFakeCluster().serve(t)
	for _, line := range []string{"balance pause hot --yes", "balance settings movesPerNode=1 --yes"} {
		var out, errs strings.Builder
		code := run(append(strings.Fields(line), "--endpoints="+addr), strings.NewReader(""), &out, &errs)
		if code != 0 || !json.Valid([]byte(out.String())) {
			t.Errorf("pontoon %s: got exit code %d and this output, want only JSON:\n%s\n%s", line, code, &out, &errs)
		}
	}
}

// TestToken: a token goes with every request, and a user beside it is not asked for a password.
func TestToken(t *testing.T) {
	var got []string
	addr := newFakeCluster().serve(t, grpc.UnaryInterceptor(func(
		ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler,
	) (any, error) {
		got = metadata.ValueFromIncomingContext(ctx, "token")
		return handler(ctx, req)
	}))
	t.Setenv("ETCDCTL_USER", "root")
	if text := runLine(t, "job list --auth-jwt-token=abc", addr); len(got) != 1 || got[0] != "abc" {
		t.Errorf("the cluster got the token %q: %s", got, text)
	}
}

// TestOtherServers: an address where no node serves clients is named, with what to use.
func TestOtherServers(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := grpc.NewServer() // as a node's peer address, it does not have our service
	go func() { _ = s.Serve(l) }()
	t.Cleanup(s.Stop)
	got := runLine(t, "node list", l.Addr().String())
	if !strings.Contains(got, "ADDR: not the client address of a Pontoon node; use ") {
		t.Error(got)
	}
}

func TestNodeWithoutNewerService(t *testing.T) {
	got := runLine(t, "tenant namespace set alice /a/ --yes", newFakeCluster().serve(t))
	if !strings.Contains(got, "ADDR: the node's release does not support this command; upgrade the node") {
		t.Error(got)
	}
}

// TestNodeNames: a command finds a node that the endpoint has not heard of yet, and known nodes without a quorum.
func TestNodeNames(t *testing.T) {
	for line, quorum := range map[string]bool{"range move 3 --from n1 --to n4 --dry-run": true, "range transfer-leader 3 --to n2 --dry-run": false} {
		addr := newFakeCluster().serve(t, grpc.UnaryInterceptor(func(
			ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler,
		) (any, error) {
			resp, err := handler(ctx, req)
			if r, ok := req.(*pb.MemberListRequest); ok && !r.Linearizable {
				list := resp.(*pb.MemberListResponse)
				list.Members = list.Members[:3]
			} else if ok && !quorum {
				return nil, context.DeadlineExceeded
			}
			return resp, err
		}))
		if got := runLine(t, line, addr); !strings.Contains(got, "Dry run") {
			t.Errorf("%s: %s", line, got)
		}
	}
}

// TestTransport: --insecure-transport=false asks for TLS, although nothing else does.
func TestTransport(t *testing.T) {
	addr := newFakeCluster().serve(t)
	got := runLine(t, "node list --insecure-transport=false --command-timeout=500ms", addr)
	if !strings.Contains(got, "the node does not use TLS") {
		t.Error(got)
	}
}

package cli

import (
	"cmp"
	"context"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
)

// fakeNode counts the puts that reach it.
type fakeNode struct {
	pb.UnimplementedClusterServer
	pb.UnimplementedKVServer
	pb.UnimplementedAuthServer
	cluster   uint64
	needsUser bool
	thaw      chan struct{} // unless it is nil, the node names its cluster only once this is closed

	puts, lists atomic.Int64
}

func (n *fakeNode) MemberList(ctx context.Context, _ *pb.MemberListRequest) (*pb.MemberListResponse, error) {
	if n.needsUser {
		return nil, rpctypes.ErrGRPCUserEmpty
	}
	if n.thaw != nil {
		select {
		case <-n.thaw:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	n.lists.Add(1)
	return &pb.MemberListResponse{Header: &pb.ResponseHeader{ClusterId: n.cluster}, Members: []*pb.Member{{ID: 7}}}, nil
}

func (n *fakeNode) AuthStatus(context.Context, *pb.AuthStatusRequest) (*pb.AuthStatusResponse, error) {
	return &pb.AuthStatusResponse{Header: &pb.ResponseHeader{ClusterId: n.cluster}}, nil
}

func (n *fakeNode) Authenticate(context.Context, *pb.AuthenticateRequest) (*pb.AuthenticateResponse, error) {
	return &pb.AuthenticateResponse{Token: "token"}, nil
}

func (n *fakeNode) Put(context.Context, *pb.PutRequest) (*pb.PutResponse, error) {
	n.puts.Add(1)
	return &pb.PutResponse{}, nil
}

func serveNode(t *testing.T, n *fakeNode) (endpoint string) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := grpc.NewServer()
	pb.RegisterClusterServer(s, n)
	pb.RegisterKVServer(s, n)
	pb.RegisterAuthServer(s, n)
	go func() { _ = s.Serve(l) }()
	t.Cleanup(s.Stop)
	return l.Addr().String()
}

// runChange runs a command that changes the cluster, and returns its standard error.
func runChange(t *testing.T, change func(context.Context, *Conn) error, args ...string) (string, error) {
	var o ChangeOptions
	cmd := &cobra.Command{SilenceUsage: true, SilenceErrors: true}
	cmd.RunE = func(cmd *cobra.Command, _ []string) error { return o.WithConn(cmd.Context(), change) }
	o.RegisterConnection(cmd.Flags())
	o.registerChange(cmd, false)
	markPreview(cmd)
	var errs strings.Builder
	cmd.SetErr(&errs)
	cmd.SetArgs(append([]string{"--yes"}, args...))
	err := cmd.ExecuteContext(t.Context())
	return errs.String(), err
}

func putOften(ctx context.Context, c *Conn) error {
	for range 10 {
		if _, err := c.KV.Put(ctx, &pb.PutRequest{}); err != nil {
			return err
		}
	}
	return nil
}

func setSilentFor(t *testing.T, d time.Duration) {
	old := silentFor
	silentFor = d
	t.Cleanup(func() { silentFor = old })
}

func TestEndpointsOfTwoClusters(t *testing.T) {
	setSilentFor(t, time.Minute)
	for _, tc := range []struct {
		name  string
		other *fakeNode
		login string
		mixed bool
	}{
		{"one cluster", &fakeNode{cluster: 0xaa}, "", false},
		{"one cluster, with a user", &fakeNode{cluster: 0xaa}, "u:p", false},
		{"two clusters", &fakeNode{cluster: 0xbb}, "", true},
		{"two clusters, with a user", &fakeNode{cluster: 0xbb}, "u:p", true},
		{"only the other cluster has auth", &fakeNode{cluster: 0xbb, needsUser: true}, "", true},
	} {
		own := &fakeNode{cluster: 0xaa}
		_, err := runChange(t, putOften, "--user", tc.login, "--endpoints", serveNode(t, own)+","+serveNode(t, tc.other))
		puts := own.puts.Load() + tc.other.puts.Load()
		namesBoth := err != nil && strings.Contains(err.Error(), "cluster aa") && strings.Contains(err.Error(), "cluster bb")
		if tc.mixed && (!namesBoth || puts > 0) || !tc.mixed && err != nil {
			t.Errorf("%s: %d puts, and the error %v", tc.name, puts, err)
		}
	}
}

func TestSilentEndpointIsUsedOnceVerified(t *testing.T) {
	setSilentFor(t, time.Millisecond)
	thaw := make(chan struct{})
	first, late, foreign := &fakeNode{cluster: 1}, &fakeNode{cluster: 1, thaw: thaw}, &fakeNode{cluster: 2, thaw: thaw}
	endpoints := serveNode(t, foreign) + "," + serveNode(t, late) + "," + serveNode(t, first)
	_, err := runChange(t, func(ctx context.Context, c *Conn) error {
		err := putOften(ctx, c)
		if first.puts.Load() != 10 {
			t.Errorf("the only endpoint that has answered got %d of 10 puts", first.puts.Load())
		}
		close(thaw)
		for err == nil && (late.puts.Load() == 0 || foreign.lists.Load() == 0) {
			err = putOften(ctx, c)
		}
		return cmp.Or(err, putOften(ctx, c))
	}, "--endpoints", endpoints)
	if err != nil || foreign.puts.Load() > 0 {
		t.Errorf("the other cluster got %d puts, and the command returns %v", foreign.puts.Load(), err)
	}
}

func TestSingleEndpointNeedNotAnswer(t *testing.T) {
	var o ConnOptions
	o.Register(pflag.NewFlagSet("", pflag.ContinueOnError))
	if err := o.Flags.Set("endpoints", serveNode(t, &fakeNode{thaw: make(chan struct{})})); err != nil {
		t.Fatal(err)
	}
	if err := o.WithConn(t.Context(), putOften); err != nil {
		t.Error(err)
	}
}

func TestPinCluster(t *testing.T) {
	setSilentFor(t, time.Minute)
	own, other := serveNode(t, &fakeNode{cluster: 1}), serveNode(t, &fakeNode{cluster: 2})
	o := ConnOptions{Endpoints: []string{own, other}, Timeout: time.Minute}
	if err := o.PinCluster(t.Context()); err == nil {
		t.Error("two clusters are accepted")
	}
	o.Endpoints = []string{own, own}
	if err := o.PinCluster(t.Context()); err != nil {
		t.Fatal(err)
	}
	o.Endpoints = []string{other}
	if err := o.WithConn(t.Context(), putOften); err == nil {
		t.Error("a later connection reaches another cluster")
	}
}

package bootstrap

import (
	"context"
	"errors"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
)

// TestWaitAsksJoinAddresses: all listed nodes are new, and another address responds with first, and later with then.
func TestWaitAsksJoinAddresses(t *testing.T) {
	var (
		refused  = errors.New("connection refused")
		unknown  = status.Error(codes.NotFound, "pontoon: no member has the peer URL")
		starting = status.Error(codes.Unavailable, "pontoon: the node is starting")
		forever  = context.DeadlineExceeded.Error()
	)
	for name, tc := range map[string]struct {
		first, then error
		after       time.Duration
		want        string
		waits       bool
	}{
		"new node":              {then: ErrNoCluster},
		"new node starts late":  {first: refused, after: Timeout / 2, then: ErrNoCluster},
		"nothing there":         {then: refused, waits: true},
		"survivor":              {then: unknown, want: ErrRejoin.Error()},
		"survivor knows a disk": {then: status.Error(codes.FailedPrecondition, "data"), want: "already been bootstrapped"},
		"survivor was down":     {first: refused, after: Timeout - time.Second, then: unknown, want: ErrRejoin.Error()},
		"survivor starts":       {first: starting, after: 2 * Timeout, then: unknown, want: ErrRejoin.Error(), waits: true},
		"survivor stops":        {first: starting, after: time.Second, then: refused, want: forever, waits: true},
		"load balancer":         {first: ErrNoCluster, after: time.Second, then: unknown, want: ErrRejoin.Error()},
		"untrusted":             {then: errors.New("remote error: tls: bad certificate"), want: forever, waits: true},
	} {
		t.Run(name, func(t *testing.T) {
			for _, size := range []int{1, 3} {
				synctest.Test(t, func(t *testing.T) {
					c, began := cluster(size, 1), time.Now()
					c.SameForAll, c.Join = true, []string{"peers:2380"}
					c.Dialer = Dialer{Override: func(context.Context, string, *pontoonpb.IntroduceRequest) (*pontoonpb.Introduction, error) {
						if time.Since(began) < tc.after {
							return nil, tc.first
						}
						return nil, tc.then
					}}
					p, peers := plan(t, c), catalogs{of: map[ids.NodeID][]*pontoonpb.NodeRecord{}}
					for _, m := range p.Nodes {
						peers.of[m.ID] = nil
					}
					ctx, cancel := context.WithTimeout(t.Context(), 3*Timeout)
					defer cancel()
					b := &Bootstrapper{Plan: p, Identity: newIdentity(c, p), cfg: c}
					if err := b.Wait(ctx, peers, &Rejections{}, nil); tc.want != "" {
						wantError(t, err, tc.want)
					} else if err != nil {
						t.Error(err)
					}
					if took := time.Since(began); (took >= Timeout) != tc.waits {
						t.Errorf("%d listed nodes: took %v", size, took)
					}
				})
			}
		})
	}
}

// TestNameWithSeveralNodes: the first address of a name is a new node, and the second one has data.
func TestNameWithSeveralNodes(t *testing.T) {
	first := listen(t)
	defer ServeNoCluster(first, insecure.NewCredentials())()
	_, port, _ := net.SplitHostPort(first.Addr().String())
	second, err := net.Listen("tcp", "127.0.0.2:"+port)
	if err != nil {
		t.Skipf("no second loopback address: %v", err)
	}
	defer second.Close()
	c := cluster(1, 1)
	c.InitialCluster, c.SameForAll, c.Join = nil, true, []string{first.Addr().String()}
	c.Dialer = Dialer{LookupHost: func(context.Context, string) ([]string, error) { return []string{"127.0.0.1", "127.0.0.2"}, nil }}
	search := survivorSearch{cfg: c, found: map[string]string{}}
	if err := search.round(t.Context()); err != nil || len(search.blockers()) == 0 || len(search.found) > 0 {
		t.Errorf("while the second node is frozen: %+v, %v", search, err)
	}
	s := grpc.NewServer()
	hasData := rejection.Status(codes.FailedPrecondition, errors.New("has data"))
	pontoonpb.RegisterDoorServer(s, rejectingDoor{errs: map[string]error{c.Name: hasData}})
	go func() { _ = s.Serve(second) }()
	defer s.Stop()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	for err == nil && ctx.Err() == nil {
		err = search.round(ctx)
	}
	wantError(t, err, "already been bootstrapped")
	_, err = Join(ctx, c)
	wantError(t, err, "already been bootstrapped")
}

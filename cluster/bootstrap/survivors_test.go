package bootstrap

import (
	"context"
	"errors"
	"net"
	"strings"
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
		refused   = errors.New("connection refused")
		unknown   = status.Error(codes.NotFound, "pontoon: no member has the peer URL")
		starting  = status.Error(codes.Unavailable, "pontoon: the node is starting")
		untrusted = errors.New("remote error: tls: bad certificate")
		forever   = context.DeadlineExceeded.Error()
	)
	for name, tc := range map[string]struct {
		first, then error
		after       time.Duration
		down        time.Duration // between first and then
		expect      int
		want        string
		waits       bool
	}{
		"new node":               {then: ErrNoCluster},
		"new node starts late":   {first: refused, after: Timeout / 2, then: ErrNoCluster},
		"nothing there":          {then: refused, want: forever, waits: true},
		"survivor was down long": {first: refused, after: 2 * Timeout, then: unknown, want: ErrRejoin.Error(), waits: true},
		"survivor":               {then: unknown, want: ErrRejoin.Error()},
		"survivor knows a disk":  {then: status.Error(codes.FailedPrecondition, "data"), want: "already been bootstrapped"},
		"survivor was down":      {first: refused, after: Timeout - time.Second, then: unknown, want: ErrRejoin.Error()},
		"survivor starts":        {first: starting, after: 2 * Timeout, then: unknown, want: ErrRejoin.Error(), waits: true},
		"survivor stops":         {first: starting, after: time.Second, then: refused, want: forever, waits: true},
		"load balancer":          {first: ErrNoCluster, after: time.Second, then: unknown, want: ErrRejoin.Error()},
		"untrusted":              {then: untrusted, want: forever, waits: true},
		"untrusted restarts":     {first: untrusted, after: Timeout + time.Second, down: Timeout / 2, then: unknown, want: ErrRejoin.Error(), waits: true},

		"expected node has no address": {expect: 2, then: ErrNoCluster, want: forever, waits: true},
		"expected node is new":         {expect: 1, first: refused, after: 2 * Timeout, then: ErrNoCluster, waits: true},
		"expected node has data":       {expect: 1, first: refused, after: 2 * Timeout, then: unknown, want: ErrRejoin.Error(), waits: true},
	} {
		t.Run(name, func(t *testing.T) {
			for _, size := range []int{1, 3} {
				synctest.Test(t, func(t *testing.T) {
					c, began := cluster(size, 1), time.Now()
					c.SameForAll, c.Join, c.Expect = true, []string{"peers:2380"}, tc.expect
					c.Dialer = Dialer{Override: func(context.Context, string, *pontoonpb.IntroduceRequest) (*pontoonpb.Introduction, error) {
						if time.Since(began) < tc.after {
							return nil, tc.first
						}
						if time.Since(began) < tc.after+tc.down {
							return nil, refused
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

// TestWaitForPublishedMembers: the one expected node responds, but Kubernetes may list another, which does not.
func TestWaitForPublishedMembers(t *testing.T) {
	const up, down = "10.0.0.2:2380", "10.0.0.4:2380"
	both, noAPI := []string{up, down}, errors.New("connection refused")
	for name, tc := range map[string]struct {
		first, then       []string // the list, and the list after Timeout
		firstErr, thenErr error
		history           *History
		waits             time.Duration
	}{
		"no list":             {},
		"all respond":         {first: []string{up}},
		"one is down":         {first: both, then: both, waits: 3 * Timeout},
		"the list is deleted": {first: both, waits: Timeout},
		"no API":              {firstErr: noAPI},
		"the API fails later": {first: both, thenErr: noAPI, waits: 3 * Timeout},
		"import":              {first: both, history: &History{Revision: 7}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, began := cluster(1, 1), time.Now()
				c.SameForAll, c.Join, c.Expect = true, []string{up}, 1
				c.Dialer = Dialer{Override: func(context.Context, string, *pontoonpb.IntroduceRequest) (*pontoonpb.Introduction, error) {
					return nil, ErrNoCluster
				}}
				c.Published = func(context.Context) ([]string, error) {
					if time.Since(began) < Timeout {
						return tc.first, tc.firstErr
					}
					return tc.then, tc.thenErr
				}
				p, err := NewPlan(c, tc.history)
				if err != nil {
					t.Fatal(err)
				}
				ctx, cancel := context.WithTimeout(t.Context(), 3*Timeout)
				defer cancel()
				b := &Bootstrapper{Plan: p, Identity: newIdentity(c, p), cfg: c}
				err = b.Wait(ctx, catalogs{}, &Rejections{}, nil)
				if took := time.Since(began); took.Truncate(Timeout) != tc.waits || !errors.Is(err, ctx.Err()) {
					t.Errorf("took %v, want %v: %v", took, tc.waits, err)
				}
			})
		})
	}
}

// TestExpectedNodes: of the --join addresses of n1, only those of n2 respond.
func TestExpectedNodes(t *testing.T) {
	const self, up, upByName, down = "10.0.0.1:2380", "10.0.0.2:2380", "n2:2380", "10.0.0.3:2380"
	responded := []endpoint{{addr: up, target: up}, {addr: upByName, target: up}, {addr: upByName, target: "[fd00::2]:2380"}}
	for name, tc := range map[string]struct {
		join           []string
		expect, absent int
		imported       *Identity
	}{
		"all respond":         {join: []string{up, upByName, up}},
		"own address":         {join: []string{self, up}},
		"one is down":         {join: []string{upByName, down}, absent: 1},
		"lower count":         {join: []string{up, down}, expect: 1},
		"import":              {join: []string{up, down}, imported: &Identity{}},
		"import with a count": {join: []string{up, down}, imported: &Identity{}, expect: 3, absent: 1},
	} {
		c := cluster(3, 1)
		c.Join, c.Expect = tc.join, tc.expect
		search := survivorSearch{cfg: c, imported: tc.imported}
		if got := search.countAbsent(responded); got != tc.absent {
			t.Errorf("%s: %d nodes are absent, want %d", name, got, tc.absent)
		}
	}
}

// TestOverrideOfAbsentNodes: the flags that a waiting node suggests end its wait.
func TestOverrideOfAbsentNodes(t *testing.T) {
	const up, balancer = "10.0.0.2:2380", "10.0.0.9:2380"
	c := cluster(3, 1)
	c.Dialer = Dialer{Override: func(_ context.Context, addr string, _ *pontoonpb.IntroduceRequest) (*pontoonpb.Introduction, error) {
		if addr == up {
			return nil, ErrNoCluster
		}
		return nil, errors.New("connection refused")
	}}
	for _, tc := range []struct {
		join   []string
		expect int
		want   string // empty if the node does not wait
	}{
		{join: []string{balancer}, want: "without --join"},
		{join: []string{balancer}, expect: 1, want: "without --join"},
		{join: []string{up, balancer}, want: "with --bootstrap-expect=1"},
		{join: []string{up, balancer}, expect: 1},
		{},
	} {
		c.Join, c.Expect = tc.join, tc.expect
		search := survivorSearch{cfg: c}
		if err := search.round(t.Context()); err != nil {
			t.Fatal(err)
		}
		waits := search.absent > 0
		if waits != (tc.want != "") || !strings.HasPrefix(search.override(), tc.want) {
			t.Errorf("%+v: %d nodes are absent, and the advice is %q", tc, search.absent, search.override())
		}
	}
}

// TestLateNodeKeepsImport: a cluster expects the node, whose transport has not connected to it yet.
func TestLateNodeKeepsImport(t *testing.T) {
	for _, sameImport := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			c := cluster(3, 1)
			c.SameForAll, c.Join = true, []string{"peers:2380"}
			p, err := NewPlan(c, &History{Revision: 7})
			if err != nil {
				t.Fatal(err)
			}
			b := &Bootstrapper{Plan: p, Identity: newIdentity(c, p), cfg: c}
			intro, want := &pontoonpb.Introduction{ClusterId: b.Identity.WireID(), Node: uint64(p.Self)}, context.DeadlineExceeded
			if !sameImport {
				intro.ClusterId, want = 1, ErrRejoin
			}
			c.Dialer = Dialer{Override: func(context.Context, string, *pontoonpb.IntroduceRequest) (*pontoonpb.Introduction, error) {
				return intro, nil
			}}
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			if err := b.Wait(ctx, catalogs{}, &Rejections{}, nil); !errors.Is(err, want) {
				t.Errorf("same import: %v: got %v, want %v", sameImport, err, want)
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

func TestMustJoin(t *testing.T) {
	for response, want := range map[error]bool{
		nil: false, ErrNoCluster: false, errors.New("connection refused"): false,
		status.Error(codes.NotFound, "unknown"): true, status.Error(codes.FailedPrecondition, "has data"): true,
	} {
		c := cluster(3, 1)
		c.Join = []string{"peers:2380"}
		c.Dialer = Dialer{Override: func(context.Context, string, *pontoonpb.IntroduceRequest) (*pontoonpb.Introduction, error) {
			return nil, response
		}}
		if got := MustJoin(t.Context(), c); got != want {
			t.Errorf("%v: got %v", response, got)
		}
	}
}

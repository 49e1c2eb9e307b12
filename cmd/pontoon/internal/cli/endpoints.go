package cli

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Cluster identifies the cluster that a command must reach. The zero value accepts any one.
type Cluster struct {
	ID     uint64
	Source string // the endpoint or the context that has this ID
}

// Client is etcd's client, restricted to one cluster.
type Client struct {
	*clientv3.Client
	check *endpointCheck
}

// Dial is clientv3.New for endpoints that must all belong to one cluster. Calls wait until the endpoints have been
// compared, and all fail if they differ. An endpoint that is silent then is used once it has reported the right cluster.
// A single endpoint is asked only if a cluster is expected, because a recovery must work on a node that serves little else.
func Dial(cfg clientv3.Config, expected Cluster) (*Client, error) {
	if len(cfg.Endpoints) <= 1 && expected.Source == "" {
		client, err := clientv3.New(cfg)
		return &Client{Client: client}, err
	}
	check := checkEndpoints(cfg, expected)
	interceptors := []grpc.DialOption{grpc.WithChainUnaryInterceptor(check.unary), grpc.WithChainStreamInterceptor(check.stream)}
	cfg.DialOptions = slices.Concat(cfg.DialOptions, interceptors)
	client, err := clientv3.New(cfg)
	if err != nil {
		check.close()
		return nil, err
	}
	check.restrict(client)
	return &Client{Client: client, check: check}, nil
}

// Close ends the connections.
func (c *Client) Close() error {
	if c.check != nil {
		c.check.close()
	}
	return c.Client.Close()
}

// silentFor is how long a command waits for the other endpoints after the first one has answered.
var silentFor = time.Second

// endpointCheck asks each endpoint for its cluster, until it has answered.
type endpointCheck struct {
	compared chan struct{} // closed when calls may go on, or must fail
	cancel   context.CancelFunc
	asking   sync.WaitGroup

	mu       sync.Mutex       // guards the fields below
	client   *clientv3.Client // nil during the first login
	cluster  Cluster
	unheard  []string // endpoints that have neither answered nor failed
	verified []string // endpoints of the cluster
	released bool     // compared is closed
	failure  error    // why an endpoint has not answered
	mismatch error
}

func checkEndpoints(cfg clientv3.Config, expected Cluster) *endpointCheck {
	ctx, cancel := context.WithCancel(context.Background())
	c := &endpointCheck{compared: make(chan struct{}), cancel: cancel, cluster: expected, unheard: slices.Clone(cfg.Endpoints)}
	for _, endpoint := range cfg.Endpoints {
		c.asking.Go(func() { c.ask(ctx, cfg, endpoint) })
	}
	return c
}

func (c *endpointCheck) close() {
	c.cancel()
	c.asking.Wait()
}

func (c *endpointCheck) ask(ctx context.Context, cfg clientv3.Config, endpoint string) {
	cfg.Endpoints, cfg.Context = []string{endpoint}, ctx
	for {
		id, err := clusterIDOf(ctx, cfg)
		c.record(endpoint, id, err)
		if err == nil {
			break
		}
		if answered(err) || !clock.Sleep(ctx, AskLater) {
			return
		}
	}
	if clock.Sleep(ctx, silentFor) {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.releaseLocked()
	}
}

func (c *endpointCheck) record(endpoint string, id uint64, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err == nil && c.cluster.Source == "" {
		c.cluster = Cluster{ID: id, Source: endpoint}
	}
	commandRuns := c.released && len(c.verified) > 0 // stopping it halfway would do more harm than skipping an endpoint
	switch {
	case err != nil && (c.failure == nil || answered(err)):
		c.failure = err
	case err != nil:
	case id == c.cluster.ID:
		c.verified = append(c.verified, endpoint)
		c.restrictLocked()
	case !commandRuns:
		c.mismatch = status.Errorf(codes.FailedPrecondition, "%s belongs to cluster %x, but %s to cluster %x: "+
			"use the endpoints of one cluster", endpoint, id, c.cluster.Source, c.cluster.ID)
	}
	c.unheard = slices.DeleteFunc(c.unheard, func(e string) bool { return e == endpoint })
	if len(c.unheard) == 0 || c.mismatch != nil {
		c.releaseLocked()
	}
}

func (c *endpointCheck) releaseLocked() {
	if !c.released {
		c.released = true
		close(c.compared)
	}
}

// restrict makes a client use only the verified endpoints from now on.
func (c *endpointCheck) restrict(client *clientv3.Client) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.client = client
	c.restrictLocked()
}

func (c *endpointCheck) restrictLocked() {
	if c.client != nil && len(c.verified) > 0 {
		c.client.SetEndpoints(slices.Clone(c.verified)...) // when it returns, new calls use only these
	}
}

// await returns the cluster, or the reason why no call may be sent.
func (c *endpointCheck) await(ctx context.Context) (Cluster, error) {
	select {
	case <-c.compared:
	case <-ctx.Done():
		return Cluster{}, status.FromContextError(ctx.Err()).Err()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.mismatch != nil:
		return Cluster{}, c.mismatch
	case len(c.verified) == 0:
		return Cluster{}, c.failure
	}
	return c.cluster, nil
}

func (c *endpointCheck) unary(
	ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	if _, err := c.await(ctx); err != nil {
		return err
	}
	return invoke(ctx, method, req, reply, conn, opts...)
}

func (c *endpointCheck) stream(
	ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	if _, err := c.await(ctx); err != nil {
		return nil, err
	}
	return open(ctx, desc, conn, method, opts...)
}

// clusterIDOf asks the only endpoint of cfg. It avoids a login, which is slow, and which another cluster would reject.
func clusterIDOf(ctx context.Context, cfg clientv3.Config) (uint64, error) {
	members := func(conn PatientConn) (*pb.ResponseHeader, error) { // needs no quorum, but a user if auth is enabled
		resp, err := pb.NewClusterClient(conn).MemberList(ctx, &pb.MemberListRequest{})
		return resp.GetHeader(), err
	}
	authStatus := func(conn PatientConn) (*pb.ResponseHeader, error) { // needs a quorum, but no user except in older etcd
		resp, err := pb.NewAuthClient(conn).AuthStatus(ctx, &pb.AuthStatusRequest{})
		return resp.GetHeader(), err
	}
	first, second := members, authStatus
	if cfg.Username != "" {
		first, second = authStatus, members
	}
	anonymous := cfg
	anonymous.Username, anonymous.Password = "", ""
	header, err := callOnce(anonymous, first)
	if answered(err) {
		header, err = callOnce(cfg, second)
	}
	if status.Code(err) == codes.DeadlineExceeded { // etcd's client would repeat a call that fails with this code
		err = status.Error(codes.Unavailable, noAnswer)
	}
	return header.GetClusterId(), err
}

func callOnce(cfg clientv3.Config, call func(PatientConn) (*pb.ResponseHeader, error)) (*pb.ResponseHeader, error) {
	client, err := clientv3.New(cfg)
	if err != nil {
		return nil, err
	}
	defer func() { _ = client.Close() }()
	return call(PatientConn{client.ActiveConnection(), cfg.DialTimeout})
}

// PinCluster is for a command that uses its endpoints one at a time. It fails if they belong to different clusters, and
// makes later connections require the same one. It leaves other errors to those connections.
func (o *ConnOptions) PinCluster(ctx context.Context) error {
	if len(o.Endpoints) <= 1 {
		return nil
	}
	cfg, err := o.config()
	if err != nil {
		return err
	}
	check := checkEndpoints(cfg, o.cluster)
	defer check.close()
	ctx, cancel := context.WithTimeout(ctx, silentFor+WarningTimeout)
	defer cancel()
	switch cluster, err := check.await(ctx); {
	case err == nil:
		o.cluster = cluster
	case status.Code(err) == codes.FailedPrecondition:
		return fmt.Errorf("invalid endpoints: %s", Plain(err))
	}
	return nil
}

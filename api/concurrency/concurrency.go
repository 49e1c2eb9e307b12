// Package concurrency serves etcd's Lock and Election services.
package concurrency

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

// The names of etcd's Lock and Election services on the wire. Their messages are pontoonpb's (see
// concurrency.proto there).
const (
	LockService     = "v3lockpb.Lock"
	ElectionService = "v3electionpb.Election"
)

// errNoLeaderKey is etcd's error for a Proclaim or Resign without a leader key.
var errNoLeaderKey = errors.New(`"leader" field must be provided`)

// errObserveClosed is etcd's error for an Observe whose election can no longer be watched. The client must call
// Observe again.
var errObserveClosed = errors.New("election: observe closed early")

// Services implements etcd's Lock and Election services, for clients whose libraries lack these recipes. The server
// runs the recipes of etcd's Go client against itself, with the permissions of the calling client.
type Services struct {
	c        *clientv3.Client
	guard    *guard.Guard
	shutdown context.Context // canceled when the node shuts down
}

// New creates the services. conn is a loopback connection to the node's own server, on which calls may act on behalf
// of other clients. Calls that wait indefinitely end when shutdown is canceled.
func New(shutdown context.Context, conn *grpc.ClientConn, g *guard.Guard) *Services {
	c := clientv3.NewCtxClient(context.Background())
	c.KV = clientv3.NewKVFromKVClient(pb.NewKVClient(conn), c)
	c.Lease = clientv3.NewLeaseFromLeaseClient(pb.NewLeaseClient(conn), c, time.Second)
	c.Watcher = clientv3.NewWatchFromWatchClient(pb.NewWatchClient(conn), c)
	return &Services{c: c, guard: g, shutdown: shutdown}
}

func (s *Services) Close() { _ = s.c.Close() }

// recipe is one Lock or Election call. Its context and its etcd client carry the caller's identity.
type recipe struct {
	ctx context.Context
	c   *clientv3.Client
}

// untilShutdown runs a call that may wait indefinitely. If the node shuts down, the call ends with an error that
// clients retry.
func (s *Services) untilShutdown(ctx context.Context, call func(context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.shutdown, cancel)()
	err := call(ctx)
	if err != nil && s.shutdown.Err() != nil {
		return rpctypes.ErrGRPCStopped
	}
	return err
}

// begin returns a recipe that ends with ctx. The caller must call end.
func (s *Services) begin(ctx context.Context) (r *recipe, end func()) {
	name := s.guard.RecipeMetadata(ctx)
	ctx, cancel := context.WithCancel(metadata.NewOutgoingContext(ctx, name))
	// A recipe that was canceled removes its key, and uses the client's own context for that.
	c := clientv3.NewCtxClient(metadata.NewOutgoingContext(s.c.Ctx(), name))
	c.KV, c.Lease, c.Watcher = finishingKV{s.c.KV, c.Ctx()}, sharedLease{s.c.Lease}, sharedWatcher{s.c.Watcher}
	return &recipe{ctx, c}, func() {
		cancel()
		_ = c.Close()
	}
}

// finishingKV completes a recipe's transactions even if the caller cancels. A recipe that is canceled while it
// creates its key would not learn of the key, which would then block others until its lease expires. The server's
// request timeout bounds the wait.
type finishingKV struct {
	clientv3.KV
	ctx context.Context
}

func (kv finishingKV) Txn(context.Context) clientv3.Txn { return kv.KV.Txn(kv.ctx) }

// All recipes share one Watcher and one Lease client, so closing a recipe's client must not close them.
type (
	sharedWatcher struct{ clientv3.Watcher }
	sharedLease   struct{ clientv3.Lease }
)

func (sharedWatcher) Close() error { return nil }
func (sharedLease) Close() error   { return nil }

// KeepAlive sends no keep-alives, because callers renew their own leases. The channel is closed when ctx is done.
func (sharedLease) KeepAlive(
	ctx context.Context, _ clientv3.LeaseID,
) (<-chan *clientv3.LeaseKeepAliveResponse, error) {
	ended := make(chan *clientv3.LeaseKeepAliveResponse)
	context.AfterFunc(ctx, func() { close(ended) })
	return ended, nil
}

// session returns a session for a lease that the client keeps alive. If lease is 0, it grants one.
func (c *recipe) session(lease int64) (*concurrency.Session, error) {
	session, err := concurrency.NewSession(
		c.c, concurrency.WithLease(clientv3.LeaseID(lease)), concurrency.WithContext(c.ctx))
	if err == nil {
		session.Orphan()
	}
	return session, err
}

func (c *recipe) lock(r *pontoonpb.LockRequest) (*pontoonpb.LockResponse, error) {
	session, err := c.session(r.Lease)
	if err != nil {
		return nil, err
	}
	m := concurrency.NewMutex(session, string(r.Name))
	if err := m.Lock(c.ctx); err != nil {
		return nil, err
	}
	return &pontoonpb.LockResponse{Header: etcdHeader(m.Header()), Key: []byte(m.Key())}, nil
}

func (c *recipe) unlock(r *pontoonpb.UnlockRequest) (*pontoonpb.UnlockResponse, error) {
	resp, err := c.c.Delete(c.ctx, string(r.Key))
	if err != nil {
		return nil, err
	}
	return &pontoonpb.UnlockResponse{Header: etcdHeader(resp.Header)}, nil
}

func (c *recipe) campaign(r *pontoonpb.CampaignRequest) (*pontoonpb.CampaignResponse, error) {
	session, err := c.session(r.Lease)
	if err != nil {
		return nil, err
	}
	e := concurrency.NewElection(session, string(r.Name))
	if err := e.Campaign(c.ctx, string(r.Value)); err != nil {
		return nil, err
	}
	return &pontoonpb.CampaignResponse{Header: etcdHeader(e.Header()), Leader: &pontoonpb.LeaderKey{
		Name: r.Name, Key: []byte(e.Key()), Rev: e.Rev(), Lease: int64(session.Lease()),
	}}, nil
}

// resume returns the election to which a leader key belongs.
func (c *recipe) resume(l *pontoonpb.LeaderKey) (*concurrency.Election, error) {
	if l == nil {
		return nil, errNoLeaderKey
	}
	session, err := c.session(l.Lease)
	if err != nil {
		return nil, err
	}
	return concurrency.ResumeElection(session, string(l.Name), string(l.Key), l.Rev), nil
}

func (c *recipe) proclaim(r *pontoonpb.ProclaimRequest) (*pontoonpb.ProclaimResponse, error) {
	e, err := c.resume(r.Leader)
	if err != nil {
		return nil, err
	}
	if err := e.Proclaim(c.ctx, string(r.Value)); err != nil {
		return nil, err
	}
	return &pontoonpb.ProclaimResponse{Header: etcdHeader(e.Header())}, nil
}

func (c *recipe) resign(r *pontoonpb.ResignRequest) (*pontoonpb.ResignResponse, error) {
	e, err := c.resume(r.Leader)
	if err != nil {
		return nil, err
	}
	if err := e.Resign(c.ctx); err != nil {
		return nil, err
	}
	return &pontoonpb.ResignResponse{Header: etcdHeader(e.Header())}, nil
}

// observed returns an election for an observer, without a lease.
func (c *recipe) observed(r *pontoonpb.LeaderRequest) (*concurrency.Election, error) {
	session, err := c.session(-1)
	if err != nil {
		return nil, err
	}
	return concurrency.NewElection(session, string(r.Name)), nil
}

func (c *recipe) leader(r *pontoonpb.LeaderRequest) (*pontoonpb.LeaderResponse, error) {
	e, err := c.observed(r)
	if err != nil {
		return nil, err
	}
	resp, err := e.Leader(c.ctx)
	if err != nil {
		return nil, err
	}
	return &pontoonpb.LeaderResponse{Header: etcdHeader(resp.Header), Kv: etcdKeyValue(resp.Kvs[0])}, nil
}

func (s *Services) observe(ctx context.Context, r *pontoonpb.LeaderRequest, stream grpc.ServerStream) error {
	c, end := s.begin(ctx)
	defer end()
	e, err := c.observed(r)
	if err != nil {
		return err
	}
	for resp := range e.Observe(c.ctx) {
		err := stream.SendMsg(&pontoonpb.LeaderResponse{Header: etcdHeader(resp.Header), Kv: etcdKeyValue(resp.Kvs[0])})
		if err != nil {
			return err
		}
	}
	return cmp.Or(c.ctx.Err(), errObserveClosed)
}

func etcdHeader(h *pb.ResponseHeader) *pontoonpb.EtcdHeader {
	if h == nil {
		return nil
	}
	return &pontoonpb.EtcdHeader{
		ClusterId: h.ClusterId, MemberId: h.MemberId, Revision: h.Revision, RaftTerm: h.RaftTerm,
	}
}

func etcdKeyValue(kv *mvccpb.KeyValue) *pontoonpb.EtcdKeyValue {
	return &pontoonpb.EtcdKeyValue{
		Key: kv.Key, CreateRevision: kv.CreateRevision, ModRevision: kv.ModRevision, Version: kv.Version, Value: kv.Value,
		Lease: kv.Lease,
	}
}

// Register registers both services.
func (s *Services) Register(r grpc.ServiceRegistrar) {
	r.RegisterService(&grpc.ServiceDesc{
		ServiceName: LockService, HandlerType: (*any)(nil),
		Methods: []grpc.MethodDesc{
			unary(s, LockService, "Lock", (*recipe).lock),
			unary(s, LockService, "Unlock", (*recipe).unlock),
		},
	}, s)
	r.RegisterService(&grpc.ServiceDesc{
		ServiceName: ElectionService, HandlerType: (*any)(nil),
		Methods: []grpc.MethodDesc{
			unary(s, ElectionService, "Campaign", (*recipe).campaign),
			unary(s, ElectionService, "Proclaim", (*recipe).proclaim),
			unary(s, ElectionService, "Leader", (*recipe).leader),
			unary(s, ElectionService, "Resign", (*recipe).resign),
		},
		Streams: []grpc.StreamDesc{{
			StreamName: "Observe", ServerStreams: true,
			Handler: func(_ any, stream grpc.ServerStream) error {
				r := &pontoonpb.LeaderRequest{}
				if err := stream.RecvMsg(r); err != nil {
					return err
				}
				return s.untilShutdown(stream.Context(), func(ctx context.Context) error { return s.observe(ctx, r, stream) })
			},
		}},
	}, s)
}

// unary describes a method. Lock and Campaign wait for other clients, so a shutdown ends them. The others finish.
func unary[Req, Resp any](
	s *Services, service, method string, f func(*recipe, *Req) (*Resp, error),
) grpc.MethodDesc {
	call := func(ctx context.Context, req any) (any, error) {
		c, end := s.begin(ctx)
		defer end()
		return f(c, req.(*Req))
	}
	if run := call; method == "Lock" || method == "Campaign" {
		call = func(ctx context.Context, req any) (resp any, err error) {
			err = s.untilShutdown(ctx, func(ctx context.Context) error {
				resp, err = run(ctx, req)
				return err
			})
			return resp, err
		}
	}
	return grpc.MethodDesc{MethodName: method, Handler: func(
		srv any, ctx context.Context, decode func(any) error, interceptor grpc.UnaryServerInterceptor,
	) (any, error) {
		req := new(Req)
		if err := decode(req); err != nil {
			return nil, err
		}
		if interceptor == nil {
			return call(ctx, req)
		}
		return interceptor(ctx, req, &grpc.UnaryServerInfo{Server: srv, FullMethod: "/" + service + "/" + method}, call)
	}}
}

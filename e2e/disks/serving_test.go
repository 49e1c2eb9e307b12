package disks

import (
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/diskmodel"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"
)

// TestColdReadsBlockNothing: while reads of all kinds wait for the disk, the same connections serve cached requests. A
// read under a lock that those need stops virtual time, and the test hangs.
//
//longtest:costly
func TestColdReadsBlockNothing(t *testing.T) {
	longtest.Skip(t)
	const latency = 500 * time.Millisecond
	var ports sync.Map
	s := setup{nodes: 4, configure: func(i int, cfg *node.Config) {
		l := bufconn.Listen(16 << 10)
		ports.Store(i, l)
		cfg.Headless, cfg.Gateway, cfg.Console, cfg.OwnerSocket = false, false, false, node.OwnerSocketNever
		cfg.ClientListeners = []net.Listener{l}
	}}
	counted(t, s, func(c *cluster) {
		from := c.revision() + 1
		c.succeed(c.closed(1, 0, 40, c.put(c.anyKey)))
		c.succeed(c.closed(16, 0, 1500, c.get(c.anyKey))) // evicts the previous versions
		var conns []*grpc.ClientConn
		for i := 1; i <= c.nodes; i++ {
			l, _ := ports.Load(i)
			conns = append(conns, c.dial(l.(*bufconn.Listener)))
			must(c.t, cachedRequests(c.t.Context(), conns[i-1]))
		}
		setLatency := func(d time.Duration) {
			for i := 1; i <= c.nodes; i++ {
				c.disk(i).SetSpeed(diskmodel.Speed{Read: d})
			}
		}
		setLatency(latency)
		var wg sync.WaitGroup
		before, waiting := c.usage(), map[string]*atomic.Int64{}
		for _, conn := range conns {
			for kind, ops := range c.coldRequests(conn, from) {
				if waiting[kind] == nil {
					waiting[kind] = new(atomic.Int64)
				}
				for _, o := range ops {
					n := waiting[kind]
					n.Add(1)
					wg.Go(func() {
						defer n.Add(-1)
						if err := o(c.t.Context()); err != nil {
							c.t.Errorf("%s: %v", kind, err)
						}
					})
				}
			}
		}
		time.Sleep(latency / 10)
		began := time.Now()
		for _, conn := range conns {
			must(c.t, cachedRequests(c.t.Context(), conn))
		}
		atMost(c.t, "cached requests", time.Since(began), latency*3/4)
		for kind, n := range waiting {
			atLeast(c.t, "requests that wait for the disk, "+kind, n.Load(), 1)
		}
		setLatency(0)
		wg.Wait()
		shared := c.usage().Since(before).Under("grpcserver.(*conn).read", "simnet.(*link).run", "watch.(*fanIn).step", "Locked")
		atMost(c.t, "reads on shared goroutines or under locks", shared.Ops, 0)
	})
}

func (c *cluster) dial(l *bufconn.Listener) *grpc.ClientConn {
	conn, err := grpc.NewClient("passthrough:///localhost", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return l.DialContext(ctx) }))
	must(c.t, err)
	c.t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// coldRequests returns reads of each range by kind, and a replay from a revision.
func (c *cluster) coldRequests(conn *grpc.ClientConn, from int64) map[string][]op {
	kv := pb.NewKVClient(conn)
	ops := map[string][]op{"replay": {func(ctx context.Context) error {
		return firstEvent(ctx, conn, &pb.WatchCreateRequest{Key: prefix, RangeEnd: hotKey, StartRevision: from, PrevKv: true})
	}}}
	for r := range c.ranges {
		for kind, req := range map[string]*pb.RangeRequest{
			"get": {}, "serializable get": {Serializable: true}, "page": {RangeEnd: hotKey, Limit: 20},
		} {
			req.Key = c.keyIn(r)
			ops[kind] = append(ops[kind], func(ctx context.Context) error { return errOf(kv.Range(ctx, req)) })
		}
		ops["Txn"] = append(ops["Txn"], func(ctx context.Context) error { return errOf(kv.Txn(ctx, txnOfGets(2, c.anyKey))) })
	}
	return ops
}

// cachedRequests uses the lease, KV, watch and auth services.
func cachedRequests(ctx context.Context, conn *grpc.ClientConn) error {
	kv := pb.NewKVClient(conn)
	lease, err := pb.NewLeaseClient(conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 1000})
	if err != nil {
		return err
	}
	put, err := kv.Put(ctx, &pb.PutRequest{Key: hotKey, Lease: lease.ID})
	if err != nil {
		return err
	}
	return errors.Join(
		errOf(kv.Range(ctx, &pb.RangeRequest{Key: hotKey})),
		errOf(kv.Txn(ctx, txnOfGets(1, always(hotKey)))),
		firstEvent(ctx, conn, &pb.WatchCreateRequest{Key: hotKey, StartRevision: put.Header.Revision, PrevKv: true}),
		errOf(pb.NewLeaseClient(conn).LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: lease.ID, Keys: true})),
		errOf(pb.NewAuthClient(conn).AuthStatus(ctx, &pb.AuthStatusRequest{})),
	)
}

// firstEvent waits for the first event of a new watch stream.
func firstEvent(ctx context.Context, conn *grpc.ClientConn, req *pb.WatchCreateRequest) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	stream, err := pb.NewWatchClient(conn).Watch(ctx)
	if err == nil {
		err = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: req}})
	}
	for resp := new(pb.WatchResponse); err == nil && len(resp.Events) == 0; {
		resp, err = stream.Recv()
	}
	return err
}

package proc

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

var (
	confinedNodes = flag.Int("proc.cgroup", 0, "run TestMemoryLimit on this many `nodes`, each in a cgroup of its own")
	confinedMiB   = flag.Int64("proc.cgroup-mib", 512, "the memory limit of each of these cgroups")
)

// burstTimeout ends the requests of a burst that are still waiting.
const burstTimeout = 15 * time.Second

// burst is many concurrent requests of one kind. Their number and their size are multiplied by scale.
type burst struct {
	*Cluster
	ctx   context.Context
	scale int
	conns []*grpc.ClientConn // one for each node
	http  *http.Client
}

// requestKind is a kind of request. send makes one, and leaves open what it has opened.
type requestKind struct {
	name    string
	count   int
	send    func(b *burst, i int) error
	invalid bool // it fails at any size
}

var requestKinds = []requestKind{
	{name: "small puts", count: 1000, send: func(b *burst, i int) error { return b.put(i, fmt.Sprint("z/", i), 1<<10) }},
	{name: "large puts", count: 40, send: func(b *burst, i int) error { return b.put(i, fmt.Sprint("z/", i), 100<<10) }},
	{name: "gets", count: 100, send: func(b *burst, i int) error {
		return failure(b.kv(i).Range(b.ctx, &pb.RangeRequest{Key: b.key("big")}))
	}},
	{name: "lists", count: 4, send: func(b *burst, i int) error { return failure(b.kv(i).Range(b.ctx, b.list())) }},
	{name: "sorted lists", count: 4, send: func(b *burst, i int) error {
		r := b.list()
		r.SortTarget, r.SortOrder = pb.RangeRequest_MOD, pb.RangeRequest_DESCEND
		return failure(b.kv(i).Range(b.ctx, r))
	}},
	{name: "streamed lists", count: 4, send: func(b *burst, i int) error { return drain(b.kv(i).RangeStream(b.ctx, b.list())) }},
	{name: "txns that list", count: 4, send: func(b *burst, i int) error { return b.txn(i, rangeOp(b.list())) }},
	{name: "txns that list and put", count: 4, send: func(b *burst, i int) error {
		return b.txn(i, rangeOp(b.list()), putOp(fmt.Sprint("z/", i), nil, 0))
	}},
	{name: "wide txns", count: 50, send: (*burst).wideTxn},
	{name: "txns of empty comparisons", count: 4, invalid: true, send: func(b *burst, i int) error {
		r := &pb.TxnRequest{}
		r.ProtoReflect().SetUnknown(bytes.Repeat([]byte("\x0a\x00"), 40_000*b.scale))
		return failure(b.kv(i).Txn(b.ctx, r))
	}},
	{name: "JSON puts", count: 20, send: func(b *burst, i int) error {
		return b.post(i, "/v3/kv/put", `{"key":"eg==","value":%q}`, inBase64(noise(100<<10*b.scale)))
	}},
	{name: "JSON lists", count: 2, send: func(b *burst, i int) error {
		return b.post(i, "/v3/kv/range", `{"key":%q,"range_end":%q}`, inBase64(b.list().Key), inBase64(b.list().RangeEnd))
	}},
	{name: "JSON txns of empty comparisons", count: 4, invalid: true, send: func(b *burst, i int) error {
		return b.post(i, "/v3/kv/txn", `{"compare":[%s{}]}`, strings.Repeat("{},", 40_000*b.scale))
	}},
	{name: "lease grants", count: 1000, send: func(b *burst, i int) error {
		return failure(b.lease(i).LeaseGrant(b.ctx, &pb.LeaseGrantRequest{TTL: 3600}))
	}},
	{name: "lists of leases", count: 20, send: func(b *burst, i int) error {
		return failure(b.lease(i).LeaseLeases(b.ctx, &pb.LeaseLeasesRequest{}))
	}},
	{name: "lists of a lease's keys", count: 20, send: func(b *burst, i int) error {
		return failure(b.lease(i).LeaseTimeToLive(b.ctx, &pb.LeaseTimeToLiveRequest{ID: int64(b.scale), Keys: true}))
	}},
	{name: "keep-alives", count: 30, send: (*burst).keepAlives},
	{name: "watchers", count: 4, send: func(b *burst, i int) error {
		return b.watch(b.conn(i), 500*b.scale, &pb.WatchCreateRequest{Key: noise(100 * b.scale)})
	}},
	{name: "watch streams", count: 1000, send: func(b *burst, i int) error {
		return b.watch(b.conn(i), 1, &pb.WatchCreateRequest{Key: noise(100 * b.scale)})
	}},
	{name: "unread watches of history", count: 20, send: func(b *burst, i int) error {
		r := &pb.WatchCreateRequest{Key: b.list().Key, RangeEnd: b.list().RangeEnd, StartRevision: 1, PrevKv: true}
		return b.watch(b.conn(i), 1, r)
	}},
	{name: "connections", count: 400, send: func(b *burst, i int) error {
		return b.watch(dialNode(b.ctx, b.Nodes[i%len(b.Nodes)]), 1, &pb.WatchCreateRequest{Key: []byte("k")})
	}},
	{name: "locks", count: 20, send: (*burst).lock},
	{name: "snapshots", count: 1, send: func(b *burst, i int) error {
		return drain(pb.NewMaintenanceClient(b.conn(i)).Snapshot(b.ctx, &pb.SnapshotRequest{}))
	}},
	{name: "lease revocations", count: 1, send: func(b *burst, i int) error {
		return failure(b.lease(i).LeaseRevoke(b.ctx, &pb.LeaseRevokeRequest{ID: int64(b.scale)}))
	}},
	{name: "deletes that return their keys", count: 2, send: func(b *burst, i int) error {
		r := &pb.DeleteRangeRequest{Key: b.list().Key, RangeEnd: b.list().RangeEnd, PrevKv: true}
		return failure(b.kv(i).DeleteRange(b.ctx, r))
	}},
}

// TestMemoryLimit sends each kind of request to nodes whose memory a cgroup limits. At the usual size and count all
// requests succeed. At ten times both they may be rejected, but no node is killed, and the cluster serves afterwards.
func TestMemoryLimit(t *testing.T) {
	if *confinedNodes == 0 {
		t.Skip("takes minutes; CI runs it with -proc.cgroup")
	}
	c, err := NewCluster(binary(t), t.TempDir(), *confinedNodes, "--replicas", fmt.Sprint(min(3, *confinedNodes)),
		"--initial-splits", "1/list/00250,10/list/01500,10/list/03000,z")
	if err != nil {
		t.Fatal(err)
	}
	for _, n := range c.Nodes {
		confine(t, n, *confinedMiB<<20)
		if err := n.Start(); err != nil {
			t.Fatal(err)
		}
	}
	awaitServing(t, c)
	for _, scale := range []int{1, 10} {
		t.Run(fmt.Sprint(scale, "x"), func(t *testing.T) {
			if err := newBurst(t.Context(), c, scale).fill(); err != nil {
				t.Fatal(err)
			}
			for _, kind := range requestKinds {
				t.Run(kind.name, func(t *testing.T) { kind.run(t, c, scale) })
				awaitServing(t, c)
			}
		})
	}
}

func (k requestKind) run(t *testing.T, c *Cluster, scale int) {
	ctx, cancel := context.WithTimeout(t.Context(), burstTimeout)
	defer cancel()
	b := newBurst(ctx, c, scale)
	var (
		wg      sync.WaitGroup
		failed  atomic.Int64
		example atomic.Pointer[error]
	)
	for i := range k.count * scale {
		wg.Go(func() {
			if err := k.send(b, i); err != nil {
				failed.Add(1)
				example.CompareAndSwap(nil, &err)
			}
		})
	}
	wg.Wait()
	time.Sleep(300 * time.Millisecond) // open streams keep taking memory
	var most int64
	for _, n := range c.Nodes {
		peak, running := takePeak(n)
		if most = max(most, peak); !running {
			t.Errorf("%s was killed; the end of its log:\n%s", n.Name, n.LogTail(3))
			if err := n.Start(); err != nil { // for the next kinds
				t.Fatal(err)
			}
		}
	}
	t.Logf("peak %d MiB", most>>20)
	if err := example.Load(); err != nil {
		t.Logf("%d of %d failed, the first with: %.200v", failed.Load(), k.count*scale, *err)
		if scale == 1 && !k.invalid {
			t.Error("requests of the usual size and count must succeed")
		}
	}
}

// awaitServing waits until every node accepts a write.
func awaitServing(t *testing.T, c *Cluster) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	b := newBurst(ctx, c, 1)
	for i, n := range c.Nodes {
		if err := n.WaitReady(ctx); err != nil {
			t.Fatal(err)
		}
		for err := errors.ErrUnsupported; err != nil; time.Sleep(20 * time.Millisecond) {
			if err = b.put(i, "z/ready", 1); err != nil && ctx.Err() != nil {
				t.Fatalf("%s accepts no writes: %v", n.Name, err)
			}
		}
	}
}

// newBurst connects to all nodes. The connections are closed when ctx ends.
func newBurst(ctx context.Context, c *Cluster, scale int) *burst {
	b := &burst{Cluster: c, ctx: ctx, scale: scale, http: &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}}
	for _, n := range c.Nodes {
		b.conns = append(b.conns, dialNode(ctx, n))
	}
	return b
}

func dialNode(ctx context.Context, n *Node) *grpc.ClientConn {
	conn, err := grpc.NewClient(strings.TrimPrefix(n.Client, "http://"),
		grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(1<<30)))
	if err != nil {
		panic(err) // the options are constant
	}
	context.AfterFunc(ctx, func() { _ = conn.Close() })
	return conn
}

func (b *burst) conn(i int) *grpc.ClientConn { return b.conns[i%len(b.conns)] }
func (b *burst) kv(i int) pb.KVClient        { return pb.NewKVClient(b.conn(i)) }
func (b *burst) lease(i int) pb.LeaseClient  { return pb.NewLeaseClient(b.conn(i)) }
func (b *burst) key(name string) []byte      { return fmt.Append(nil, b.scale, "/", name) }

// list returns a request for 5 MB, times the scale.
func (b *burst) list() *pb.RangeRequest {
	return &pb.RangeRequest{Key: b.key("list/"), RangeEnd: b.key("list0")}
}

// fill writes what the requests read: a large value, a list, and the keys of a lease whose ID is the scale.
func (b *burst) fill() error {
	lease := int64(b.scale)
	err := errors.Join(b.put(0, string(b.key("big")), 100<<10),
		failure(b.lease(0).LeaseGrant(b.ctx, &pb.LeaseGrantRequest{ID: lease, TTL: 3600})))
	for batch := 0; batch < 20*b.scale && err == nil; batch++ {
		var ops []*pb.RequestOp
		for i := range 25 {
			ops = append(ops, putOp(fmt.Sprintf("%s%05d", b.key("list/"), 25*batch+i), noise(10<<10), 0))
		}
		for i := range 100 {
			ops = append(ops, putOp(fmt.Sprintf("%s%0200d", b.key("leased/"), 100*batch+i), nil, lease))
		}
		err = b.txn(batch, ops...)
	}
	return err
}

func (b *burst) put(i int, key string, size int) error {
	return failure(b.kv(i).Put(b.ctx, &pb.PutRequest{Key: []byte(key), Value: noise(size * b.scale)}))
}

func (b *burst) txn(i int, ops ...*pb.RequestOp) error {
	return failure(b.kv(i).Txn(b.ctx, &pb.TxnRequest{Success: ops}))
}

// wideTxn puts 100 keys, times the scale. Nested transactions let it exceed --max-txn-ops.
func (b *burst) wideTxn(i int) error {
	var nested []*pb.RequestOp
	for j := range b.scale {
		inner := &pb.TxnRequest{}
		for k := range 100 {
			inner.Success = append(inner.Success, putOp(fmt.Sprint("z/", i%50, "/", j, "/", k), nil, 0))
		}
		nested = append(nested, &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: inner}})
	}
	return b.txn(i, nested...)
}

// keepAlives sends 500 renewals, times the scale, and reads only the first response.
func (b *burst) keepAlives(i int) error {
	stream, err := b.lease(i).LeaseKeepAlive(b.ctx)
	if err != nil {
		return err
	}
	for n := 0; n < 500*b.scale && err == nil; n++ {
		err = stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(b.scale)}) // Recv returns the cause of an error
	}
	return failure(stream.Recv())
}

// watch creates n watchers on a new stream, and reads nothing after the last is confirmed.
func (b *burst) watch(conn *grpc.ClientConn, n int, r *pb.WatchCreateRequest) error {
	stream, err := pb.NewWatchClient(conn).Watch(b.ctx)
	if err != nil {
		return err
	}
	go func() { // it ends with the stream at the latest
		for range n {
			_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: r}})
		}
	}()
	var rejected error
	for range n {
		resp, err := stream.Recv()
		if err != nil {
			return err
		}
		if resp.Canceled {
			rejected = errors.New(resp.CancelReason)
		}
	}
	return rejected
}

// lock acquires and releases a lock that all requests contend for.
func (b *burst) lock(i int) error {
	lease, err := b.lease(i).LeaseGrant(b.ctx, &pb.LeaseGrantRequest{TTL: 3600})
	if err != nil {
		return err
	}
	r, held := &pontoonpb.LockRequest{Name: b.key(strings.Repeat("lock", 25*b.scale)), Lease: lease.ID}, &pontoonpb.LockResponse{}
	if err := b.conn(i).Invoke(b.ctx, "/v3lockpb.Lock/Lock", r, held); err != nil {
		return err
	}
	return failure(b.kv(i).DeleteRange(b.ctx, &pb.DeleteRangeRequest{Key: held.Key}))
}

func (b *burst) post(i int, path, format string, args ...any) error {
	r, err := http.NewRequestWithContext(b.ctx, http.MethodPost, b.Nodes[i%len(b.Nodes)].Client+path,
		bytes.NewReader(fmt.Appendf(nil, format, args...)))
	if err != nil {
		return err
	}
	resp, err := b.http.Do(r)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		text, _ := io.ReadAll(resp.Body)
		return fmt.Errorf("%s: %s", resp.Status, text)
	}
	return failure(io.Copy(io.Discard, resp.Body))
}

func putOp(key string, value []byte, lease int64) *pb.RequestOp {
	r := &pb.PutRequest{Key: []byte(key), Value: value, Lease: lease}
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: r}}
}

func rangeOp(r *pb.RangeRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: r}}
}

// drain reads a stream to its end.
func drain[T any](stream grpc.ServerStreamingClient[T], err error) error {
	for err == nil {
		_, err = stream.Recv()
	}
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

func failure[T any](_ T, err error) error { return err }

func inBase64(b []byte) string { return base64.StdEncoding.EncodeToString(b) }

// noise returns bytes that do not compress.
func noise(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.Read(b)
	return b
}

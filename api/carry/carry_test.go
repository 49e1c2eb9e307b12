package carry

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/api/grpcserver"
	"github.com/pontoon-kv/pontoon/proto/callspb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	statuspb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/encoding"
	_ "google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// service is a KV service whose methods the test writes.
type service struct {
	pb.UnimplementedKVServer
	put func(context.Context, *pb.PutRequest) (*pb.PutResponse, error)
	get func(context.Context, *pb.RangeRequest) (*pb.RangeResponse, error)
}

// Put implements etcdserverpb.KVServer.
func (s *service) Put(ctx context.Context, r *pb.PutRequest) (*pb.PutResponse, error) {
	return s.put(ctx, r)
}

// Range implements etcdserverpb.KVServer.
func (s *service) Range(ctx context.Context, r *pb.RangeRequest) (*pb.RangeResponse, error) {
	return s.get(ctx, r)
}

// serve starts a server, and returns a connection to it. stop begins its shutdown.
func serve(t *testing.T, kv *service, change func(*Config)) (conn *grpc.ClientConn, stop func()) {
	t.Helper()
	cfg := Config{Codec: encoding.GetCodecV2("proto"), Node: 5}
	cfg.Shutdown, stop = context.WithCancel(t.Context())
	if change != nil {
		change(&cfg)
	}
	if cfg.Locate == nil {
		cfg.Locate = func(context.Context, any, uint64) *callspb.Range { return nil }
	}
	s, g := New(cfg), grpc.NewServer()
	pb.RegisterKVServer(s, kv)
	callspb.RegisterCallsServer(g, s)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var serving sync.WaitGroup
	serving.Go(func() { _ = g.Serve(l) })
	t.Cleanup(func() {
		stop()
		g.Stop()
		serving.Wait()
	})
	return connect(t, l.Addr().String()), stop
}

const window = 128 << 10

func connect(t *testing.T, addr string) *grpc.ClientConn {
	t.Helper()
	// With windows of a fixed size, a client that does not read has few answers under way.
	conn, err := grpc.NewClient(addr, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithInitialWindowSize(window), grpc.WithInitialConnWindowSize(2*window))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

type clientStream = grpc.BidiStreamingClient[callspb.Requests, callspb.Answers]

// open opens a stream, and reads the id of the node.
func open(ctx context.Context, t *testing.T, conn *grpc.ClientConn) clientStream {
	t.Helper()
	ss, err := callspb.NewCallsClient(conn).Carry(ctx)
	if err != nil {
		t.Fatal(err)
	}
	if first := receive(t, ss); first.Node != 5 {
		t.Fatalf("the first message is %v", first)
	}
	return ss
}

func receive(t *testing.T, ss clientStream) *callspb.Answers {
	t.Helper()
	m, err := ss.Recv()
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func send(t *testing.T, ss clientStream, m *callspb.Requests) {
	t.Helper()
	if err := ss.Send(m); err != nil {
		t.Fatal(err)
	}
}

func request(id uint64, method string, m proto.Message) *callspb.Request {
	b, err := proto.Marshal(m)
	if err != nil {
		panic(err)
	}
	return &callspb.Request{Id: id, Method: method, Message: b}
}

func put(id uint64, key string) *callspb.Request {
	return request(id, pb.KV_Put_FullMethodName, &pb.PutRequest{Key: []byte(key)})
}

func get(id uint64, key string) *callspb.Request {
	return request(id, pb.KV_Range_FullMethodName, &pb.RangeRequest{Key: []byte(key)})
}

func errorOf(t *testing.T, a *callspb.Answer) error {
	t.Helper()
	s := &statuspb.Status{}
	if err := proto.Unmarshal(a.Status, s); err != nil {
		t.Fatal(err)
	}
	return status.ErrorProto(s)
}

// TestContext: a carried call has its own metadata behind that of the stream, and the name of its method.
func TestContext(t *testing.T) {
	type seen struct {
		method string
		md     metadata.MD
	}
	calls := make(chan seen, 2)
	kv := &service{put: func(ctx context.Context, _ *pb.PutRequest) (*pb.PutResponse, error) {
		md, _ := metadata.FromIncomingContext(ctx)
		method, _ := grpc.Method(ctx)
		calls <- seen{method, md}
		return &pb.PutResponse{}, grpc.SetHeader(ctx, metadata.Pairs("a", "b"))
	}}
	conn, _ := serve(t, kv, nil)
	ss := open(metadata.AppendToOutgoingContext(t.Context(), "token", "of the stream"), t, conn)
	own := put(1, "a")
	own.Metadata = []*callspb.Field{
		{Key: rpctypes.MetadataRequireLeaderKey, Value: []byte("true")},
		{Key: "token", Value: []byte("its own")},
	}
	send(t, ss, &callspb.Requests{Requests: []*callspb.Request{own}})
	receive(t, ss)
	first := <-calls
	send(t, ss, &callspb.Requests{Requests: []*callspb.Request{put(2, "a")}})
	receive(t, ss)
	second := <-calls
	if first.method != pb.KV_Put_FullMethodName || first.md.Get(rpctypes.MetadataRequireLeaderKey) == nil ||
		!slices.Equal(first.md.Get("token"), []string{"of the stream", "its own"}) {
		t.Errorf("the first call had %v", first)
	}
	if second.md.Get(rpctypes.MetadataRequireLeaderKey) != nil || len(second.md.Get("token")) != 1 {
		t.Errorf("the second call had %v", second)
	}
}

// TestErrors: the code and the text of an error arrive, and so does what another node leads.
func TestErrors(t *testing.T) {
	kv := &service{put: func(_ context.Context, r *pb.PutRequest) (*pb.PutResponse, error) {
		if string(r.Key) == "bad" {
			return nil, rpctypes.ErrGRPCLeaseNotFound
		}
		return &pb.PutResponse{}, nil
	}}
	conn, _ := serve(t, kv, func(c *Config) {
		c.Locate = func(_ context.Context, req any, leader uint64) *callspb.Range {
			if leader == 9 {
				return nil
			}
			return &callspb.Range{Start: req.(*pb.PutRequest).Key, Leader: 9}
		}
	})
	ss := open(t.Context(), t, conn)
	known := put(3, "c")
	known.Leader = 9
	for _, tc := range []struct {
		request *callspb.Request
		err     error
		ranges  int
	}{
		{put(1, "bad"), rpctypes.ErrGRPCLeaseNotFound, 0},
		{put(2, "b"), nil, 1},
		{known, nil, 0},
		{&callspb.Request{Id: 4, Method: "/a.B/C"}, status.Error(codes.Unimplemented,
			`pontoon: method "/a.B/C" cannot be carried: call it directly`), 0},
		{&callspb.Request{Id: 5, Method: pb.KV_Put_FullMethodName, Message: []byte{0xff}},
			status.Error(codes.Internal, "pontoon: failed to decode a carried request"), 0},
	} {
		send(t, ss, &callspb.Requests{Requests: []*callspb.Request{tc.request}})
		m := receive(t, ss)
		a := m.Answers[0]
		got, want := status.Convert(errorOf(t, a)), status.Convert(tc.err)
		if a.Id != tc.request.Id || got.Code() != want.Code() || len(m.Ranges) != tc.ranges ||
			!bytes.HasPrefix([]byte(got.Message()), []byte(want.Message())) {
			t.Errorf("%v is answered by %v: %v", tc.request, m, got)
		}
	}
}

// TestEnds: the context of a call ends when its time is over, when its client cancels it, and with the
// stream.
func TestEnds(t *testing.T) {
	begun, ended := make(chan string, 3), make(chan error, 3)
	kv := &service{put: func(ctx context.Context, r *pb.PutRequest) (*pb.PutResponse, error) {
		begun <- string(r.Key)
		<-ctx.Done()
		ended <- ctx.Err()
		return nil, ctx.Err()
	}}
	conn, _ := serve(t, kv, nil)
	ctx, leave := context.WithCancel(t.Context())
	defer leave()
	ss := open(ctx, t, conn)
	short := put(1, "short")
	short.TimeoutUs = 1000
	send(t, ss, &callspb.Requests{Requests: []*callspb.Request{short}})
	if err := <-ended; !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("the time of a call is over: %v", err)
	}
	if err := errorOf(t, receive(t, ss).Answers[0]); status.Code(err) != codes.DeadlineExceeded {
		t.Errorf("its answer is %v", err)
	}
	send(t, ss, &callspb.Requests{Requests: []*callspb.Request{put(2, "canceled"), put(3, "left")}})
	for range 3 {
		<-begun
	}
	send(t, ss, &callspb.Requests{Canceled: []uint64{2, 77}})
	if err := <-ended; !errors.Is(err, context.Canceled) {
		t.Errorf("a canceled call: %v", err)
	}
	select {
	case err := <-ended:
		t.Errorf("another call has ended, too: %v", err)
	case <-time.After(20 * time.Millisecond):
	}
	leave()
	if err := <-ended; !errors.Is(err, context.Canceled) {
		t.Errorf("a call of a client that has gone: %v", err)
	}
}

// TestPieces: a large answer arrives whole, and small ones do not wait for its end.
func TestPieces(t *testing.T) {
	const size = 8 << 20
	value := bytes.Repeat([]byte("0123456789abcdef"), size/16)
	asked := make(chan struct{})
	kv := &service{get: func(_ context.Context, r *pb.RangeRequest) (*pb.RangeResponse, error) {
		kv := &mvccpb.KeyValue{Key: r.Key}
		if string(r.Key) == "large" {
			kv.Value = value
		} else {
			close(asked)
		}
		return &pb.RangeResponse{Kvs: []*mvccpb.KeyValue{kv}}, nil
	}}
	conn, _ := serve(t, kv, nil)
	ss := open(t.Context(), t, conn)
	send(t, ss, &callspb.Requests{Requests: []*callspb.Request{get(1, "large")}})
	var whole []byte
	small := false
	for more := true; more; {
		m := receive(t, ss)
		if bytes := proto.Size(m); bytes > messageMax+pieceMax+1024 {
			t.Fatalf("a message of %d bytes", bytes)
		}
		for _, a := range m.Answers {
			if a.Id == 2 {
				small = true
				continue
			}
			if len(whole) == 0 {
				send(t, ss, &callspb.Requests{Requests: []*callspb.Request{get(2, "small")}})
				<-asked
			}
			whole, more = append(whole, a.Message...), a.More
		}
	}
	resp := &pb.RangeResponse{}
	if err := proto.Unmarshal(whole, resp); err != nil || !bytes.Equal(resp.Kvs[0].Value, value) {
		t.Errorf("the large answer has %d bytes: %v", len(whole), err)
	}
	if !small {
		t.Error("the small answer has waited for the large one")
	}
}

// TestReadsNothing: a client that does not read its answers gets only some of its calls served, and others
// on the same connection do not notice.
func TestReadsNothing(t *testing.T) {
	var served atomic.Int64
	kv := &service{
		get: func(_ context.Context, r *pb.RangeRequest) (*pb.RangeResponse, error) {
			served.Add(1)
			return &pb.RangeResponse{Kvs: []*mvccpb.KeyValue{{Key: r.Key, Value: make([]byte, 64<<10)}}}, nil
		},
		put: func(context.Context, *pb.PutRequest) (*pb.PutResponse, error) { return &pb.PutResponse{}, nil },
	}
	conn, _ := serve(t, kv, func(c *Config) { c.MaxCalls = 10 })
	deaf := open(t.Context(), t, conn)
	const calls = 300
	sent := make(chan struct{})
	go func() {
		defer close(sent)
		for i := range calls {
			if deaf.Send(&callspb.Requests{Requests: []*callspb.Request{get(uint64(i+1), "a")}}) != nil {
				return
			}
		}
	}()
	other := open(t.Context(), t, conn)
	for i := range 500 {
		send(t, other, &callspb.Requests{Requests: []*callspb.Request{put(uint64(i+1), "a")}})
		receive(t, other)
	}
	was := int64(-1)
	for now := served.Load(); now != was; now = served.Load() { // until it does not go on
		was = now
		time.Sleep(100 * time.Millisecond)
	}
	// Besides what waits, gRPC takes what fits into the client's window.
	if most := int64(10 + (unsentMax+4*window)/(64<<10)); was > most {
		t.Errorf("%d calls were served for a client that reads nothing, and %d are enough", was, most)
	}
	for n := 0; n < calls; { // it gets everything once it reads
		for _, a := range receive(t, deaf).Answers {
			if !a.More {
				n++
			}
		}
	}
	<-sent
}

// TestMaxCalls bounds the calls that are served at the same time, whatever their ids.
func TestMaxCalls(t *testing.T) {
	var now, most atomic.Int64
	kv := &service{put: func(context.Context, *pb.PutRequest) (*pb.PutResponse, error) {
		if n := now.Add(1); n > most.Load() {
			most.Store(n)
		}
		time.Sleep(time.Millisecond)
		now.Add(-1)
		return &pb.PutResponse{}, nil
	}}
	conn, _ := serve(t, kv, func(c *Config) { c.MaxCalls = 4 })
	ss := open(t.Context(), t, conn)
	m := &callspb.Requests{}
	for range 100 {
		m.Requests = append(m.Requests, put(1, "a"))
	}
	send(t, ss, m)
	for n := 0; n < 100; {
		n += len(receive(t, ss).Answers)
	}
	if most.Load() > 4 {
		t.Errorf("%d calls were served at the same time", most.Load())
	}
}

// TestShutdown: a node that stops tells its clients. They end the stream when they have all answers.
func TestShutdown(t *testing.T) {
	wait := make(chan struct{})
	kv := &service{put: func(context.Context, *pb.PutRequest) (*pb.PutResponse, error) {
		<-wait
		return &pb.PutResponse{}, nil
	}}
	conn, stop := serve(t, kv, nil)
	ss := open(t.Context(), t, conn)
	send(t, ss, &callspb.Requests{Requests: []*callspb.Request{put(1, "a")}})
	stop()
	if m := receive(t, ss); !m.Closing {
		t.Errorf("after the shutdown: %v", m)
	}
	close(wait)
	if m := receive(t, ss); len(m.Answers) != 1 {
		t.Errorf("the last answer: %v", m)
	}
	if err := ss.CloseSend(); err != nil {
		t.Error(err)
	}
	if m, err := ss.Recv(); !errors.Is(err, io.EOF) {
		t.Errorf("the end of the stream: %v, %v", m, err)
	}
}

// withFastPuts gives puts a fast path, which hands its calls to the test. It declines the key "slow".
func withFastPuts(begun chan<- grpcserver.Waiting) func(*Config) {
	return func(c *Config) {
		c.Quick = map[string]*grpcserver.Quick{pb.KV_Put_FullMethodName: {
			New: func() proto.Message { return &pb.PutRequest{} },
			Begin: func(call grpcserver.Waiting, req proto.Message) bool {
				if string(req.(*pb.PutRequest).Key) == "slow" {
					return false
				}
				begun <- call
				return true
			},
		}}
	}
}

// TestFastPath: only declined calls get a handler. The stream outlasts the client's last request until all calls are
// answered.
func TestFastPath(t *testing.T) {
	kv := &service{put: func(_ context.Context, r *pb.PutRequest) (*pb.PutResponse, error) {
		if string(r.Key) != "slow" {
			t.Errorf("the handler got %v", r)
		}
		return &pb.PutResponse{}, nil
	}}
	begun := make(chan grpcserver.Waiting, 1)
	conn, _ := serve(t, kv, withFastPuts(begun))
	ss := open(t.Context(), t, conn)
	send(t, ss, &callspb.Requests{Requests: []*callspb.Request{put(1, "fast"), put(2, "slow")}})
	if err := ss.CloseSend(); err != nil {
		t.Fatal(err)
	}
	if m := receive(t, ss); len(m.Answers) != 1 || m.Answers[0].Id != 2 {
		t.Errorf("the first answer is %v", m)
	}
	call := <-begun
	call.Answer(nil, rpctypes.ErrGRPCLeaseNotFound)
	if a := receive(t, ss).Answers[0]; a.Id != 1 || !errors.Is(errorOf(t, a), rpctypes.ErrGRPCLeaseNotFound) {
		t.Errorf("the second answer is %v", a)
	}
	if m, err := ss.Recv(); !errors.Is(err, io.EOF) {
		t.Errorf("the end of the stream: %v, %v", m, err)
	}
	ran := make(chan struct{})
	call.Run(func() { close(ran) }) // the gets of other streams may share the goroutine of a call that has ended
	<-ran
}

// abandoned answers a fast-path call that has ended, and reports why it has.
type abandoned struct {
	call grpcserver.Waiting
	why  chan<- error
}

func (a abandoned) Ended() {
	a.why <- a.call.Err()
	a.call.Answer(nil, a.call.Err())
}

// TestFastPathEnds is TestEnds for calls without a goroutine.
func TestFastPathEnds(t *testing.T) {
	begun, why := make(chan grpcserver.Waiting, 1), make(chan error, 1)
	conn, _ := serve(t, &service{}, withFastPuts(begun))
	ctx, leave := context.WithCancel(t.Context())
	defer leave()
	ss := open(ctx, t, conn)
	short := put(1, "short")
	short.TimeoutUs = 1000
	for _, tc := range []struct {
		request *callspb.Request
		end     func()
		want    error
	}{
		{short, func() {}, context.DeadlineExceeded},
		{put(2, "canceled"), func() { send(t, ss, &callspb.Requests{Canceled: []uint64{2}}) }, context.Canceled},
		{put(3, "left"), leave, context.Canceled},
	} {
		send(t, ss, &callspb.Requests{Requests: []*callspb.Request{tc.request}})
		call := <-begun
		call.Notify(abandoned{call, why})
		tc.end()
		if err := <-why; !errors.Is(err, tc.want) {
			t.Errorf("call %d has ended with %v, want %v", tc.request.Id, err, tc.want)
		}
	}
}

package client

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/callspb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// server is a node whose faults a test chooses. It answers puts and gets, and keeps nothing.
type server struct {
	pb.UnimplementedKVServer
	pb.UnimplementedAuthServer
	callspb.UnimplementedCallsServer
	node    uint64
	addr    string
	answer  atomic.Pointer[answerer]
	plain   atomic.Int64 // plain calls of KV
	carried atomic.Int64
	streams atomic.Int64
	open    atomic.Int64 // of these
	logins  atomic.Int64
	mute    atomic.Bool // it does not respond on new streams
}

// answerer answers a carried request. Nil: there is no answer. An error ends the stream.
type answerer func(r *callspb.Request) (*callspb.Answers, error)

// answers sets how the server answers from now on.
func (s *server) answers(f answerer) { s.answer.Store(&f) }

// Put implements etcdserverpb.KVServer.
func (s *server) Put(context.Context, *pb.PutRequest) (*pb.PutResponse, error) {
	s.plain.Add(1)
	return &pb.PutResponse{Header: &pb.ResponseHeader{MemberId: s.node, Revision: 7}}, nil
}

// Range implements etcdserverpb.KVServer.
func (s *server) Range(context.Context, *pb.RangeRequest) (*pb.RangeResponse, error) {
	s.plain.Add(1)
	return &pb.RangeResponse{Header: &pb.ResponseHeader{MemberId: s.node, Revision: 7}}, nil
}

// Authenticate implements etcdserverpb.AuthServer. Each login gets another token.
func (s *server) Authenticate(context.Context, *pb.AuthenticateRequest) (*pb.AuthenticateResponse, error) {
	return &pb.AuthenticateResponse{Token: string(rune('a' + s.logins.Add(1)))}, nil
}

// Carry implements callspb.CallsServer.
func (s *server) Carry(ss grpc.BidiStreamingServer[callspb.Requests, callspb.Answers]) error {
	s.streams.Add(1)
	s.open.Add(1)
	defer s.open.Add(-1)
	if s.mute.Load() {
		<-ss.Context().Done()
		return nil
	}
	if err := ss.Send(&callspb.Answers{Node: s.node}); err != nil {
		return err
	}
	for bytes := 0; ; {
		m, err := ss.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if bytes += proto.Size(m) + 5; bytes > 1<<20 {
			return errCut // as nginx does
		}
		for _, r := range m.Requests {
			s.carried.Add(1)
			a, err := (*s.answer.Load())(r)
			if err != nil {
				return err
			}
			if a == nil {
				continue
			}
			if err := ss.Send(a); err != nil {
				return err
			}
		}
	}
}

// good is the answer to a put or a get.
func (s *server) good(r *callspb.Request) (*callspb.Answers, error) {
	b, err := proto.Marshal(&pb.PutResponse{Header: &pb.ResponseHeader{MemberId: s.node, Revision: 8}})
	return &callspb.Answers{Answers: []*callspb.Answer{{Id: r.Id, Message: b}}}, err
}

// start starts a server. Without carries, it does not know the method.
func start(t *testing.T, node uint64, carries bool) *server {
	t.Helper()
	s := &server{node: node}
	s.answers(s.good)
	g := grpc.NewServer()
	pb.RegisterKVServer(g, s)
	pb.RegisterAuthServer(g, s)
	if carries {
		callspb.RegisterCallsServer(g, s)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s.addr = l.Addr().String()
	var serving sync.WaitGroup
	serving.Go(func() { _ = g.Serve(l) })
	t.Cleanup(func() {
		g.Stop()
		serving.Wait()
	})
	return s
}

// dial makes etcd's client with the options.
func dial(t *testing.T, change func(*clientv3.Config), servers ...*server) *clientv3.Client {
	t.Helper()
	cfg := clientv3.Config{DialOptions: Options(), Logger: zap.NewNop()}
	for _, s := range servers {
		cfg.Endpoints = append(cfg.Endpoints, s.addr)
	}
	if change != nil {
		change(&cfg)
	}
	c, err := clientv3.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// until calls f again and again until it returns true.
func until(t *testing.T, what string, f func() bool) {
	t.Helper()
	for end := time.Now().Add(30 * time.Second); !f(); time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("not within 30 s: %s", what)
		}
	}
}

// mustPut puts a key, and returns the id of the node that has answered.
func mustPut(t *testing.T, c *clientv3.Client, key string) uint64 {
	t.Helper()
	resp, err := c.Put(t.Context(), key, "v")
	if err != nil {
		t.Fatal(err)
	}
	return resp.Header.MemberId
}

// awaitStream puts keys until a server gets them over a stream.
func awaitStream(t *testing.T, c *clientv3.Client, s *server) {
	t.Helper()
	was := s.carried.Load()
	until(t, "a call is carried", func() bool {
		mustPut(t, c, "a")
		return s.carried.Load() > was
	})
}

// failure is what a node answers to a request that fails.
func failure(r *callspb.Request, err error) *callspb.Answers {
	b, _ := proto.Marshal(status.Convert(err).Proto())
	return &callspb.Answers{Answers: []*callspb.Answer{{Id: r.Id, Status: b}}}
}

var errCut = status.Error(codes.Unavailable, "the test cuts the stream")

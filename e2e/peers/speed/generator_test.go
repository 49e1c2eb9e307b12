package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
)

const fakeRevision = 42

// fakeKV counts the well-formed calls, and rejects all others.
type fakeKV struct {
	pb.UnimplementedKVServer
	value            string
	gets, puts, txns atomic.Int64
}

func (s *fakeKV) Range(_ context.Context, req *pb.RangeRequest) (*pb.RangeResponse, error) {
	switch string(req.Key) {
	case "missing":
		return &pb.RangeResponse{}, nil
	case "denied":
		return nil, errors.New("no permission")
	}
	s.gets.Add(1)
	return &pb.RangeResponse{Kvs: []*mvccpb.KeyValue{{Key: req.Key, Value: []byte(s.value), ModRevision: fakeRevision}}}, nil
}

func (s *fakeKV) Put(_ context.Context, req *pb.PutRequest) (*pb.PutResponse, error) {
	if string(req.Value) != s.value {
		return nil, errors.New("wrong value")
	}
	s.puts.Add(1)
	return &pb.PutResponse{}, nil
}

func (s *fakeKV) Txn(_ context.Context, req *pb.TxnRequest) (*pb.TxnResponse, error) {
	compare := req.Compare[0]
	comparesRead := compare.Target == pb.Compare_MOD && compare.GetModRevision() == fakeRevision
	writesTwo := len(req.Success) == 2 && string(req.Success[0].GetRequestPut().GetKey()) != string(req.Success[1].GetRequestPut().GetKey())
	if !comparesRead && !writesTwo || string(req.Success[0].GetRequestPut().GetValue()) != s.value {
		return nil, errors.New("wrong transaction")
	}
	s.txns.Add(1)
	return &pb.TxnResponse{}, nil
}

// generate runs callers against a new fake until enough operations have ended. Their values exceed HTTP/2's initial
// window, and their number the server's limit of streams.
func generate(t *testing.T, d driver, op operation, key string) (*fakeKV, *outcomes) {
	const callers, maxStreams, enough = 60, 20, 300
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	noError(t, err)
	fake := &fakeKV{value: strings.Repeat("x", rawValueMax)}
	server := grpc.NewServer(grpc.MaxConcurrentStreams(maxStreams))
	pb.RegisterKVServer(server, fake)
	go func() { _ = server.Serve(listener) }()
	defer server.Stop()

	targets := []target{{[]string{"http://" + listener.Addr().String()}, []string{key}}}
	g := startGenerator(d, op, fake.value, targets, callers)
	defer g.stop()
	if !await(time.Minute, func() bool { return g.done.Load()+g.outcomes.Load().failed.Load() >= enough }) {
		t.Fatal("the callers are stuck")
	}
	return fake, g.takeOutcomes()
}

func TestDriversSendTheSameCalls(t *testing.T) {
	for _, d := range []driver{rawDriver, etcdDriver} {
		for op, want := range map[operation]string{
			{}:              "gets true, puts false, txns false",
			{putShare: 1}:   "gets false, puts true, txns false",
			{putShare: 0.5}: "gets true, puts true, txns false",
			{update: true}:  "gets true, puts false, txns true",
			{txn: true}:     "gets false, puts false, txns true",
		} {
			fake, ended := generate(t, d, op, "present")
			gets, puts, txns := fake.gets.Load(), fake.puts.Load(), fake.txns.Load()
			if got := fmt.Sprintf("gets %t, puts %t, txns %t", gets > 0, puts > 0, txns > 0); got != want {
				t.Errorf("driver %d, %+v: %s, want %s", d, op, got, want)
			}
			if err := ended.lastError.Load(); err != nil {
				t.Errorf("driver %d, %+v: %v", d, op, *err)
			}
			served := gets + puts
			if op.update || op.txn {
				served = txns
			}
			if ended.succeeded() > served {
				t.Errorf("driver %d, %+v: %d operations were counted, but only %d served", d, op, ended.succeeded(), served)
			}
		}
	}
}

func TestFailedGetsDoNotCount(t *testing.T) {
	for _, d := range []driver{rawDriver, etcdDriver} {
		for key, want := range map[string]string{"missing": errKeyMissing.Error(), "denied": "no permission"} {
			_, ended := generate(t, d, operation{}, key)
			if ended.succeeded() > 0 {
				t.Fatalf("driver %d: %d gets of %s succeeded", d, ended.succeeded(), key)
			}
			if err := *ended.lastError.Load(); !strings.Contains(err.Error(), want) {
				t.Errorf("driver %d: got %v, want %q", d, err, want)
			}
		}
	}
}

func TestP99(t *testing.T) {
	var o outcomes
	for ms := range 1000 {
		o.succeed(time.Duration(ms) * time.Millisecond)
	}
	if got := o.p99(); got < 989 || got > 989*1.025 {
		t.Errorf("the p99 of 0 to 999 ms is %.1f ms", got)
	}
}

package api

import (
	"bytes"
	"context"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/proto/callspb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
)

// wantRemedy fails unless a request was rejected with advice about the memory limit.
func (n *served) wantRemedy(what string, err error) {
	n.t.Helper()
	if err == nil || !strings.Contains(err.Error(), "raise --memory-limit") {
		n.t.Errorf("%s: %v", what, err)
	}
}

// TestWideRequests: a request that is small on the wire and too large in memory is rejected in every protocol.
func TestWideRequests(t *testing.T) {
	const elements = 60_000
	withMemory(t, 16*mib, func(n *served) {
		n.listenMetered()
		c, ctx := n.dial(), n.t.Context()
		defer c.Close()
		wide, txn := bytes.Repeat([]byte("\x0a\x00"), elements), &pb.TxnRequest{}
		txn.ProtoReflect().SetUnknown(wide) // the server decodes these as comparisons
		_, err := pb.NewKVClient(c).Txn(ctx, txn)
		if n.wantRemedy("gRPC", err); status.Code(err) != codes.ResourceExhausted {
			n.t.Errorf("gRPC: %v", err)
		}
		n.wantRemedy("JSON", n.postTo("/v3/kv/txn", strings.NewReader(`{"compare":[`+strings.Repeat("{},", elements)+`{}]}`)))

		ss, err := callspb.NewCallsClient(c).Carry(ctx)
		if err != nil {
			n.t.Fatal(err)
		}
		_, _ = ss.Recv()
		_ = ss.Send(&callspb.Requests{Requests: []*callspb.Request{{Id: 1, Method: pb.KV_Txn_FullMethodName, Message: wide}}})
		if m, err := ss.Recv(); err != nil || !bytes.Contains(m.Answers[0].Status, []byte("raise --memory-limit")) {
			n.t.Errorf("carried: %v, %v", m, err)
		}
		batch := &callspb.Requests{}
		batch.ProtoReflect().SetUnknown(wide)
		_ = ss.Send(batch)
		_, err = ss.Recv()
		n.wantRemedy("a stream", err)
	})
}

// TestConnectionLimit: streams and connections above the limit get the reason, and probes still pass.
func TestConnectionLimit(t *testing.T) {
	withMemory(t, 4*mib, func(n *served) {
		n.listenMetered()
		c := n.dial()
		defer c.Close()
		streams, cancel := context.WithCancel(n.t.Context())
		var err error
		for opened := 0; err == nil; opened++ {
			if opened > 100 {
				n.t.Fatal("streams have no limit")
			}
			ss, _ := healthpb.NewHealthClient(c).Watch(streams, &healthpb.HealthCheckRequest{})
			_, err = ss.Recv()
		}
		n.wantRemedy("a stream", err)

		others := n.deps.Memory.Hold(budget.Connections, budget.Flow{}, n.deps.Memory.Most(budget.Connections))
		late := n.dial()
		defer late.Close()
		_, err = pb.NewKVClient(late).Range(n.t.Context(), get("a"))
		n.wantRemedy("a gRPC connection", err)
		n.wantRemedy("an HTTP connection", n.post(strings.NewReader(putJSON(1))))
		probe := http.Client{Transport: &http.Transport{DialContext: n.dialNet}}
		if resp, err := probe.Get("http://node/livez"); err != nil || resp.Body.Close() != nil || resp.StatusCode != http.StatusOK {
			n.t.Errorf("a probe: %v, %v", resp, err)
		}
		defer probe.CloseIdleConnections()
		if _, err := pb.NewKVClient(c).Range(n.t.Context(), get("a")); err != nil {
			n.t.Errorf("a request over the first connection: %v", err)
		}

		cancel()
		others.Done()
		time.Sleep(3 * time.Second)
		if _, err := pb.NewKVClient(late).Range(n.t.Context(), get("a")); err != nil {
			n.t.Errorf("after the other connections have ended: %v", err)
		}
	})
}

// TestStreamBacklog: requests that a client sends ahead of a stream's handler take memory.
func TestStreamBacklog(t *testing.T) {
	grpcGo = false
	withMemoryOnce(t, Config{}, 4*mib, func(n *served) {
		c := n.dial()
		defer c.Close()
		ss, err := callspb.NewCallsClient(c).Carry(n.t.Context())
		if err != nil {
			n.t.Fatal(err)
		}
		go func() { // the client reads no responses, so the handler stops
			for ss.Send(&callspb.Requests{Requests: []*callspb.Request{{}}}) == nil {
			}
		}()
		synctest.Wait()
		for i := 0; err == nil && i < 100_000; i++ {
			_, err = ss.Recv()
		}
		n.wantRemedy("the stream", err)
	})
}

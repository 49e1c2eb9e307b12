package node

import (
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc/metadata"
)

// TestTraces: a client traces a put, a get and a watch. Whichever server speaks gRPC with it, its trace has
// the same spans of the node.
func TestTraces(t *testing.T) {
	grpcGo, pontoon := tracedCalls(t, TransportGRPCGo), tracedCalls(t, TransportPontoon)
	if !slices.Equal(grpcGo, pontoon) {
		t.Errorf("%s:\n%s\n%s:\n%s", TransportGRPCGo, strings.Join(grpcGo, "\n"),
			TransportPontoon, strings.Join(pontoon, "\n"))
	}
	for _, want := range []string{"KV/Put", "KV/Range", "Watch/Watch"} {
		if !slices.ContainsFunc(pontoon, func(s string) bool { return strings.Contains(s, want) }) {
			t.Errorf("there is no span for %s", want)
		}
	}
}

// tracedCalls returns the spans of calls, without what differs between any two runs.
func tracedCalls(t *testing.T, transport string) (lines []string) {
	const trace, span = "4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"
	traces := &spans{got: map[string]int64{}}
	c := Default()
	c.ClientTransport = transport
	c.DataDir, c.CacheBytes, c.MemTableBytes = t.TempDir(), 1<<20, 1<<20
	c.ListenClientURLs, c.ListenPeerURLs = mustURL(t, "http://127.0.0.1:0"), mustURL(t, "http://127.0.0.1:0")
	c.SetInitialClusterFromSelf()
	c.Tracing = Tracing{Enabled: true, Address: traces.collect(t), Service: "etcd"}
	n := start(t, c)
	cli, err := clientv3.New(clientv3.Config{Endpoints: []string{n.ClientAddr()}, Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	defer cli.Close()
	if _, err := cli.Put(t.Context(), "not traced", "1"); err != nil {
		t.Fatal(err)
	}
	ctx := metadata.AppendToOutgoingContext(t.Context(), "traceparent", "00-"+trace+"-"+span+"-01")
	for range 2 { // the second put knows the range already
		if _, err := cli.Put(ctx, "a", "1"); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := cli.Get(ctx, "a"); err != nil {
		t.Fatal(err)
	}
	<-cli.Watch(ctx, "a", clientv3.WithRev(1))
	if err := cli.Close(); err != nil {
		t.Error(err)
	}
	if err := n.Close(); err != nil { // sends the last spans
		t.Error(err)
	}
	traces.mu.Lock()
	defer traces.mu.Unlock()
	for _, s := range traces.all {
		if hex.EncodeToString(s.TraceId) != trace {
			t.Errorf("a span of another trace: %v", s)
		}
		if hex.EncodeToString(s.ParentSpanId) != span {
			continue // a part of a call; how many there are depends on the time
		}
		// The client closes the connection, and the node ends its streams. Either may end the watch first.
		known := !strings.HasSuffix(s.Name, "/Watch")
		line := fmt.Sprint(s.Name, " ", s.Kind)
		if known {
			line += fmt.Sprint(" ", s.Status.GetCode())
		}
		for _, a := range s.Attributes {
			if strings.HasSuffix(a.Key, ".port") || !known && a.Key == "rpc.status_code" {
				a.Value = nil
			}
			line += fmt.Sprint(" ", a.Key, "=", a.Value.GetStringValue(), a.Value.GetIntValue())
		}
		lines = append(lines, line)
	}
	slices.Sort(lines)
	return lines
}

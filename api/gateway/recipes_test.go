package gateway

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	gw "github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"github.com/pontoon-kv/pontoon/api/concurrency"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc"
)

// An observer that uses JSON gets the leaders.
func TestObserveInJSON(t *testing.T) {
	loop, err := NewLoopback(nil)
	if err != nil {
		t.Fatal(err)
	}
	defer loop.Close()
	server := grpc.NewServer()
	defer server.Stop()
	server.RegisterService(&grpc.ServiceDesc{ServiceName: concurrency.ElectionService, HandlerType: (*any)(nil), Streams: []grpc.StreamDesc{{
		StreamName: "Observe", ServerStreams: true,
		Handler: func(_ any, stream grpc.ServerStream) error {
			return stream.SendMsg(&pontoonpb.LeaderResponse{Kv: &pontoonpb.EtcdKeyValue{Value: []byte("me")}})
		},
	}}}, nil)
	go func() { _ = server.Serve(loop.Pipe) }()
	mux := gw.NewServeMux()
	if err := handleRecipes(mux, loop.Conn); err != nil {
		t.Fatal(err)
	}
	web := httptest.NewServer(mux)
	defer web.Close()
	resp, err := http.Post(web.URL+"/v3/election/observe", "application/json", strings.NewReader(`{"name":"ZQ=="}`))
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != http.StatusOK || !strings.Contains(string(body), `"value":"bWU="`) {
		t.Errorf("%s: %q, %v", resp.Status, body, err)
	}
}

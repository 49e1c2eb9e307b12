package admincmd

import (
	"context"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc"
)

func TestRangeListAsksForPrefix(t *testing.T) {
	asked := make(chan string, 1)
	record := func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
		if list, ok := req.(*pontoonpb.RangeListRequest); ok {
			asked <- string(list.Key) + " to " + string(list.RangeEnd)
		}
		return handle(ctx, req)
	}
	addr := newFakeCluster().serve(t, grpc.ChainUnaryInterceptor(record))
	for prefix, want := range map[string]string{"/app/": "/app/ to /app0", `a\xff`: "a\xff to b", `\xff`: "\xff to "} {
		out := runLine(t, "range list --over 0 --prefix "+prefix, addr)
		if len(asked) == 0 {
			t.Fatal(out)
		}
		if got := <-asked; got != want {
			t.Errorf("--prefix %s asks for %q, want %q", prefix, got, want)
		}
	}
}

package gateway

import (
	"errors"
	"strings"
	"testing"

	gw "github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// TestBoundedJSON: a stream may go on for ever, and each of its requests has to end.
func TestBoundedJSON(t *testing.T) {
	small := `{"key":"YQ=="}` + "\n"
	text := strings.NewReader(strings.Repeat(small, 1000) + `{"key":"` + strings.Repeat("YWFh", 1000))
	d := boundedJSON{&gw.JSONPb{}, 2000}.NewDecoder(text)
	for i := range 1001 {
		err := d.Decode(&pb.RangeRequest{})
		if want := i == 1000; errors.Is(err, rpctypes.ErrRequestTooLarge) != want || (err != nil) != want {
			t.Fatalf("request %d: %v", i, err)
		}
	}
}

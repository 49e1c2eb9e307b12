package client

import (
	"context"
	"errors"
	"reflect"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/callspb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// keysServer answers every call with a function.
type keysServer struct {
	grpc.ClientConnInterface
	answer func(*callspb.KeysRequest, *callspb.KeysResponse) error
}

func (s keysServer) Invoke(_ context.Context, _ string, req, resp any, _ ...grpc.CallOption) error {
	return s.answer(req.(*callspb.KeysRequest), resp.(*callspb.KeysResponse))
}

func TestList(t *testing.T) {
	server := keysServer{answer: func(req *callspb.KeysRequest, resp *callspb.KeysResponse) error {
		want := &callspb.KeysRequest{Prefix: []byte("p/"), Separator: []byte("/"), After: []byte("p/a"), Limit: 2, Revision: 9, SkipEstimates: true}
		if !proto.Equal(req, want) {
			t.Errorf("got the request %v", req)
		}
		resp.Separator, resp.Revision, resp.Next = req.Separator, req.Revision, []byte("p/c")
		resp.Children = []*callspb.KeyChild{{Key: []byte("p/a"), Bytes: 3, ModRevision: 4}, {Key: []byte("p/b/"), Directory: true}}
		return nil
	}}
	got, err := List(t.Context(), server, ListRequest{Prefix: "p/", From: "p/a", Limit: 2, Revision: 9})
	want := &Page{Entries: []Entry{{Key: "p/a", ValueSize: 3, ModRevision: 4}, {Key: "p/b/", Directory: true}}, Next: "p/c", Revision: 9}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v", got, err)
	}
}

// A node of 0.9.0 would list by another separator, and at another revision.
func TestListRejectsOtherServers(t *testing.T) {
	for name, answer := range map[string]error{"0.9.0": nil, "etcd": status.Error(codes.Unimplemented, "unknown service")} {
		server := keysServer{answer: func(*callspb.KeysRequest, *callspb.KeysResponse) error { return answer }}
		if _, err := List(t.Context(), server, ListRequest{}); !errors.Is(err, ErrListUnsupported) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

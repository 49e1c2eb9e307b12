package embedded

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"strings"
	"testing"

	epb "go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	lpb "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// Client calls a server over its socket, as programs do.
type Client struct {
	*grpc.ClientConn
	url string
}

// Dial returns a client of the server at an address.
func Dial(t testing.TB, addr string, opts ...grpc.DialOption) *Client {
	t.Helper()
	conn, err := grpc.NewClient(addr, append(opts, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32), grpc.MaxCallSendMsgSize(math.MaxInt32)))...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return &Client{conn, "http://" + addr}
}

// method is one of etcd's methods.
type method struct {
	name    string // with the service
	path    string // in JSON
	resp    protoreflect.MessageType
	streams bool // a stream of answers, or of both
}

// methods has etcd's methods by the type of their request. RangeStream and Observe are missing, because Range and
// Leader have the same requests.
var methods = func() map[protoreflect.FullName]*method {
	all := map[protoreflect.FullName]*method{}
	files := []protoreflect.FileDescriptor{
		pb.File_rpc_proto, lpb.File_v3lock_proto, epb.File_v3election_proto,
	}
	for _, file := range files {
		for i := range file.Services().Len() {
			service := file.Services().Get(i)
			for k := range service.Methods().Len() {
				d := service.Methods().Get(k)
				if d.Name() == "RangeStream" || d.Name() == "Observe" {
					continue
				}
				resp, err := protoregistry.GlobalTypes.FindMessageByName(d.Output().FullName())
				if err != nil {
					panic(err)
				}
				all[d.Input().FullName()] = &method{
					name: fmt.Sprintf("/%s/%s", service.FullName(), d.Name()), path: jsonPath(d),
					resp: resp, streams: d.IsStreamingServer(),
				}
			}
		}
	}
	return all
}()

// jsonPath returns the path of a method in JSON, which is in its option google.api.http.
func jsonPath(d protoreflect.MethodDescriptor) (path string) {
	d.Options().ProtoReflect().Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		if f.FullName() == "google.api.http" {
			path = v.Message().Get(f.Message().Fields().ByName("post")).String()
		}
		return true
	})
	return path
}

// Do is like the function of this name, for the requests of all services. Of a stream it returns the first
// answer, except for a Stream.
func (c *Client) Do(ctx context.Context, req proto.Message) (proto.Message, error) {
	if s, ok := req.(Stream); ok {
		return c.rangeStream(ctx, s.RangeRequest)
	}
	m := methods[req.ProtoReflect().Descriptor().FullName()]
	resp := m.resp.New().Interface()
	if !m.streams {
		if err := c.Invoke(ctx, m.name, req, resp); err != nil {
			return nil, err
		}
		return normal(resp), nil
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s, err := c.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, m.name)
	if err == nil {
		err = s.SendMsg(req)
	}
	if err == nil {
		err = s.CloseSend()
	}
	if err == nil || errors.Is(err, io.EOF) { // RecvMsg has the error then
		err = s.RecvMsg(resp)
	}
	if err != nil {
		return nil, err
	}
	return normal(resp), nil
}

func (c *Client) rangeStream(ctx context.Context, req *pb.RangeRequest) (proto.Message, error) {
	s, err := pb.NewKVClient(c).RangeStream(ctx, req)
	if err != nil {
		return nil, err
	}
	var all chunks
	for {
		r, err := s.Recv()
		if errors.Is(err, io.EOF) {
			return answer(all.join())
		}
		if err != nil {
			return nil, err
		}
		all.list = append(all.list, r.RangeResponse)
	}
}

// InJSON reports whether DoJSON takes a request.
func InJSON(req proto.Message) bool {
	if _, ok := req.(Stream); ok {
		return false
	}
	m := methods[req.ProtoReflect().Descriptor().FullName()]
	return m != nil && m.path != "" && !m.streams
}

// DoJSON is like Do, but the request and the answer are in JSON. The metadata of ctx becomes headers.
func (c *Client) DoJSON(ctx context.Context, req proto.Message) (proto.Message, error) {
	m := methods[req.ProtoReflect().Descriptor().FullName()]
	body, err := protojson.Marshal(req)
	if err != nil {
		return nil, err
	}
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, c.url+m.path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	md, _ := metadata.FromOutgoingContext(ctx)
	for name, values := range md {
		r.Header[http.CanonicalHeaderKey(name)] = values
	}
	answered, err := http.DefaultClient.Do(r)
	if err != nil {
		return nil, err
	}
	defer func() { _ = answered.Body.Close() }()
	if body, err = io.ReadAll(answered.Body); err != nil {
		return nil, err
	}
	if answered.StatusCode != http.StatusOK {
		return nil, errorInJSON(answered.StatusCode, body)
	}
	resp := m.resp.New().Interface()
	if err := protojson.Unmarshal(body, resp); err != nil {
		return nil, fmt.Errorf("%s: %w", body, err)
	}
	return normal(resp), nil
}

// errorInJSON returns the error that an answer has, with everything in the text that clients of gRPC do not see.
func errorInJSON(httpStatus int, body []byte) error {
	var e struct {
		Code    codes.Code
		Message string
		Details []any
	}
	if err := json.Unmarshal(body, &e); err != nil {
		return fmt.Errorf("%d: %s: %w", httpStatus, body, err)
	}
	return status.Errorf(e.Code, "HTTP status %d %v: %s", httpStatus, e.Details, e.Message)
}

var randomSpaces = strings.NewReplacer(`, "`, `,"`, ", {", ",{", "\u00a0", " ")

// WithoutRandomSpaces removes the variation that protobuf adds to JSON and to errors. It depends on the program's build.
func WithoutRandomSpaces(text string) string { return randomSpaces.Replace(text) }

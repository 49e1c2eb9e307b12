package api

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/api/guard/guardtest"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/observe/heat"
	"github.com/pontoon-kv/pontoon/internal/testing/golden"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/watch"
	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

// guarded is a running server with users and roles.
type guarded struct {
	*running
	users *guardtest.Cluster
	store *guardtest.Node
	conn  *grpc.ClientConn

	auditFS vfs.FS // has the directory "audit"
}

// noEvents is a source for watches that are refused.
type noEvents struct {
	watch.Source
	fakeBook
}

func (noEvents) Floor() ids.Revision { return 0 }

func (noEvents) NoteAnswered(ids.Revision) {}

func (noEvents) Refresh(context.Context) {}

func (s noEvents) Current() ids.Revision { return s.fakeBook.Current() }

func (s noEvents) Confirm(ctx context.Context) (current, floor ids.Revision, err error) {
	return s.fakeBook.Confirm(ctx)
}

// runGuarded starts a server. Auth is off.
func runGuarded(t *testing.T, change func(*Config, *ServerConfig)) *guarded {
	t.Helper()
	g := &guarded{users: guardtest.New(t), auditFS: vfs.NewMem()}
	g.store = g.users.Node()
	var hub *watch.Hub
	g.running = runWith(t, func(n *fakeNode, server *ServerConfig) {
		var err error
		watches := WatchGuard(func() *Services { return n.services })
		memory := budget.New(0)
		hub, err = watch.New(watch.Config{
			Guard: watches, History: watches.History, AwaitPermissions: func(context.Context, ids.Revision) error { return nil },
			Memory: memory, Buffers: budget.NewBuffers(memory, 0), Heat: &heat.Sampler{},
			Logger: zap.NewNop(), Registerer: prometheus.NewRegistry(),
		}, noEvents{fakeBook: fakeBook{n}})
		if err == nil {
			err = hub.Start()
		}
		if err != nil {
			t.Fatal(err)
		}
		n.deps.Watch = hub
		n.deps.Audit = newAuditLogOn(t, g.auditFS)
		n.deps.Auth = &Auth{Store: g.store, Tokens: guardtest.Tokens(t), Passwords: guardtest.Passwords()}
		cfg := Config{}
		if change != nil {
			change(&cfg, server)
		}
		n.open(t, cfg)
	})
	var err error
	g.conn, err = grpc.NewClient(g.addr, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = g.conn.Close()
		_ = hub.Close()
		g.stop()
	})
	return g
}

// serverMethod is a method as a client sees it.
type serverMethod struct {
	name      string
	streams   bool
	req, resp protoreflect.MessageType
	path      string // in JSON; "": none
}

// recipeRequests has the messages of the services whose names are not those of their messages' package.
var recipeRequests = map[string][2]proto.Message{
	"Lock":     {&pontoonpb.LockRequest{}, &pontoonpb.LockResponse{}},
	"Unlock":   {&pontoonpb.UnlockRequest{}, &pontoonpb.UnlockResponse{}},
	"Campaign": {&pontoonpb.CampaignRequest{}, &pontoonpb.CampaignResponse{}},
	"Proclaim": {&pontoonpb.ProclaimRequest{}, &pontoonpb.ProclaimResponse{}},
	"Leader":   {&pontoonpb.LeaderRequest{}, &pontoonpb.LeaderResponse{}},
	"Observe":  {&pontoonpb.LeaderRequest{}, &pontoonpb.LeaderResponse{}},
	"Resign":   {&pontoonpb.ResignRequest{}, &pontoonpb.ResignResponse{}},
}

// methods returns all methods that a server has registered.
func (r *running) methods(t *testing.T) (all []serverMethod) {
	t.Helper()
	for service, info := range r.s.grpc.GetServiceInfo() {
		for _, m := range info.Methods {
			one := serverMethod{name: "/" + service + "/" + m.Name, streams: m.IsServerStream}
			if recipe, ok := recipeRequests[m.Name]; ok {
				one.req, one.resp = recipe[0].ProtoReflect().Type(), recipe[1].ProtoReflect().Type()
				kind, _, _ := strings.Cut(strings.TrimPrefix(service, "v3"), "pb.")
				one.path = "/v3/" + kind + "/" + strings.ToLower(m.Name)
				all = append(all, one)
				continue
			}
			d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(service))
			if err != nil {
				t.Fatal(err)
			}
			method := d.(protoreflect.ServiceDescriptor).Methods().ByName(protoreflect.Name(m.Name))
			one.req, one.resp = messageType(t, method.Input()), messageType(t, method.Output())
			one.path = jsonPath(method)
			all = append(all, one)
		}
	}
	slices.SortFunc(all, func(a, b serverMethod) int { return strings.Compare(a.name, b.name) })
	return all
}

// jsonPath returns the path of a method in JSON, which is in its option google.api.http.
func jsonPath(method protoreflect.MethodDescriptor) (path string) {
	method.Options().ProtoReflect().Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		if f.FullName() == "google.api.http" {
			path = v.Message().Get(f.Message().Fields().ByName("post")).String()
		}
		return true
	})
	return path
}

func messageType(t *testing.T, d protoreflect.MessageDescriptor) protoreflect.MessageType {
	t.Helper()
	m, err := protoregistry.GlobalTypes.FindMessageByName(d.FullName())
	if err != nil {
		t.Fatal(err)
	}
	return m
}

// least returns the smallest request that passes the checks which come before permission.
func (m *serverMethod) least() proto.Message {
	key := []byte("a")
	switch req := m.req.New().Interface().(type) {
	case *pb.TxnRequest:
		req.Compare = []*pb.Compare{{Key: key, TargetUnion: &pb.Compare_Version{}}}
		return req
	case *pb.WatchRequest:
		req.RequestUnion = &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: key}}
		return req
	case *pb.AuthUserGetRequest:
		req.Name = "a"
		return req
	case *pontoonpb.ProclaimRequest:
		req.Leader = &pontoonpb.LeaderKey{Key: key, Lease: 1}
		return req
	case *pontoonpb.ResignRequest:
		req.Leader = &pontoonpb.LeaderKey{Key: key, Lease: 1}
		return req
	case *pb.MemberAddRequest:
		req.PeerURLs = []string{"http://127.0.0.1:1"}
		return req
	default:
		r := req.ProtoReflect()
		if f := r.Descriptor().Fields().ByName("key"); f != nil && f.Kind() == protoreflect.BytesKind {
			r.Set(f, protoreflect.ValueOfBytes(key))
		}
		return req
	}
}

// call returns the error, or for a watch the reason of its end.
func (m *serverMethod) call(ctx context.Context, conn *grpc.ClientConn, req proto.Message) error {
	resp := m.resp.New().Interface()
	if !m.streams {
		return conn.Invoke(ctx, m.name, req, resp)
	}
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	s, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, m.name)
	if err == nil {
		err = s.SendMsg(req)
	}
	if err == nil {
		err = s.CloseSend()
	}
	if err == nil {
		err = s.RecvMsg(resp)
	}
	if w, ok := resp.(*pb.WatchResponse); ok && err == nil && w.Canceled {
		return fmt.Errorf("canceled: %s", w.CancelReason)
	}
	return err
}

// TestEveryMethodHasARule: the table of rules and the server name the same methods.
func TestEveryMethodHasARule(t *testing.T) { overBoth(t, testEveryMethodHasARule) }

func testEveryMethodHasARule(t *testing.T) {
	r := run(t)
	defer r.stop()
	var names []string
	for _, m := range r.methods(t) {
		names = append(names, m.name)
	}
	if want := guard.Methods(); !slices.Equal(names, want) {
		t.Errorf("the server has %q\nrules are there for %q", names, want)
	}
}

// TestWithoutIdentity calls each method without identity while auth is on, over gRPC and in JSON. testdata
// has those that do anything but refuse it. etcd had holes there: CVE-2026-33413, and a full or corrupt
// store that turned the checks off.
func TestWithoutIdentity(t *testing.T) { overBoth(t, testWithoutIdentity) }

func testWithoutIdentity(t *testing.T) {
	for _, alarm := range []pb.AlarmType{pb.AlarmType_NONE, pb.AlarmType_NOSPACE, pb.AlarmType_CORRUPT} {
		t.Run(alarm.String(), func(t *testing.T) {
			g := runGuarded(t, nil)
			g.node.alarms = []*pb.AlarmMember{{MemberID: 1, Alarm: alarm}}
			g.users.Enable()
			g.store.Follow()
			g.callWithoutIdentity(t)
		})
	}
}

func (g *guarded) callWithoutIdentity(t *testing.T) {
	var open strings.Builder
	for _, m := range g.methods(t) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		err := m.call(ctx, g.conn, m.least())
		cancel()
		isOpen := !saysUserEmpty(fmt.Sprint(err))
		if isOpen {
			fmt.Fprintf(&open, "%s %v\n", m.name, err)
		}
		if m.path == "" {
			continue
		}
		answer := g.inJSON(t, m.path, m.least())
		if isOpen == saysUserEmpty(answer) || strings.Contains(answer, "Not Found") {
			t.Errorf("%s in JSON: %s, and by gRPC: %v", m.path, answer, err)
		}
	}
	golden.Check(t, "open.txt", open.String())
}

func saysUserEmpty(s string) bool {
	return strings.Contains(s, rpctypes.ErrorDesc(rpctypes.ErrGRPCUserEmpty))
}

// inJSON returns the first message of the answer to a request in JSON.
func (r *running) inJSON(t *testing.T, path string, req proto.Message) string {
	t.Helper()
	body, err := protojson.Marshal(req)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	r1, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+r.addr+path, bytes.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	resp, err := http.DefaultClient.Do(r1)
	if err != nil {
		t.Fatalf("%s: %v", path, err)
	}
	defer resp.Body.Close()
	var first json.RawMessage
	if err := json.NewDecoder(resp.Body).Decode(&first); err != nil {
		t.Fatalf("%s: %s: %v", path, resp.Status, err)
	}
	return string(first)
}

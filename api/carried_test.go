package api

import (
	"context"
	"fmt"
	"testing"

	"github.com/pontoon-kv/pontoon/audit"
	"github.com/pontoon-kv/pontoon/proto/callspb"
	"github.com/pontoon-kv/pontoon/proto/ids"
	dto "github.com/prometheus/client_model/go"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	statuspb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// carrier makes calls over a stream, one after the other.
type carrier struct {
	grpc.BidiStreamingClient[callspb.Requests, callspb.Answers]
	last   uint64
	ranges []*callspb.Range // of the last answer
}

func carryOver(ctx context.Context, t *testing.T, conn grpc.ClientConnInterface) *carrier {
	t.Helper()
	ss, err := callspb.NewCallsClient(conn).Carry(ctx)
	if err == nil {
		_, err = ss.Recv()
	}
	if err != nil {
		t.Fatal(err)
	}
	return &carrier{BidiStreamingClient: ss}
}

// call makes a call with metadata of its own.
func (c *carrier) call(t *testing.T, method string, req, resp proto.Message, pairs ...string) error {
	t.Helper()
	b, err := proto.Marshal(req)
	if err != nil {
		t.Fatal(err)
	}
	c.last++
	r := &callspb.Request{Id: c.last, Method: method, Message: b}
	for i := 0; i < len(pairs); i += 2 {
		r.Metadata = append(r.Metadata, &callspb.Field{Key: pairs[i], Value: []byte(pairs[i+1])})
	}
	if err := c.Send(&callspb.Requests{Requests: []*callspb.Request{r}}); err != nil {
		t.Fatal(err)
	}
	m, err := c.Recv()
	if err != nil {
		t.Fatal(err)
	}
	c.ranges = m.Ranges
	if a := m.Answers[0]; len(a.Status) > 0 {
		s := &statuspb.Status{}
		if err := proto.Unmarshal(a.Status, s); err != nil {
			t.Fatal(err)
		}
		return status.ErrorProto(s)
	}
	if err := proto.Unmarshal(m.Answers[0].Message, resp); err != nil {
		t.Fatal(err)
	}
	return nil
}

func (c *carrier) put(t *testing.T, metadata []string) error {
	t.Helper()
	return c.call(t, pb.KV_Put_FullMethodName, put("b", "1"), &pb.PutResponse{}, metadata...)
}

// TestCarriedIsGuarded: each carried call needs what it needs when it comes alone. It has a line in the audit
// log and counts in the metrics.
func TestCarriedIsGuarded(t *testing.T) {
	overBoth(t, func(t *testing.T) {
		g := runGuarded(t, func(*Config, *ServerConfig) {})
		g.users.Grant("team", authpb.READWRITE, "a", "c")
		g.users.User("alice", "team")
		g.users.User("bob")
		g.users.Enable()
		g.store.Follow()
		log := g.audited(t)
		c := carryOver(t.Context(), t, g.conn)
		for _, tc := range []struct {
			user string
			err  error
		}{
			{"alice", nil}, {"bob", rpctypes.ErrGRPCPermissionDenied},
			{"", rpctypes.ErrGRPCUserEmpty}, {"alice", nil},
		} {
			err := c.put(t, g.signed(t, tc.user))
			if status.Convert(err).Message() != status.Convert(tc.err).Message() {
				t.Errorf("a put of %q: %v, want %v", tc.user, err, tc.err)
			}
			if got := log.next(); len(got) != 1 || got[0].Method != "KV/Put" || got[0].Address == "" ||
				(got[0].Outcome == audit.Refused) != (tc.err != nil) {
				t.Errorf("it has left %+v", got)
			}
		}
		var puts dto.Metric
		_ = g.s.calls.started.WithLabelValues("unary", "etcdserverpb.KV", "Put").Write(&puts)
		if n := puts.Counter.GetValue(); n != 4 {
			t.Errorf("%v puts were counted", n)
		}
	})
}

// signed returns the metadata with a user's token; none for "".
func (g *guarded) signed(t *testing.T, user string) []string {
	t.Helper()
	if user == "" {
		return nil
	}
	token, err := g.node.deps.Auth.Tokens.Issue(g.store.Copy(), user)
	if err != nil {
		t.Fatal(err)
	}
	return []string{rpctypes.TokenFieldNameGRPC, token}
}

// TestCarriedCertificate: carried calls have the certificate of their connection.
func TestCarriedCertificate(t *testing.T) {
	overBoth(t, func(t *testing.T) {
		g, a := runCertified(t, true)
		alice := credentials.NewTLS(a.client("alice"))
		conn, err := grpc.NewClient(g.tls, grpc.WithTransportCredentials(alice))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		c := carryOver(t.Context(), t, conn)
		for name, want := range map[string]codes.Code{"alice": codes.OK, "bob": codes.PermissionDenied} {
			r := &pb.AuthUserGetRequest{Name: name}
			err := c.call(t, pb.Auth_UserGet_FullMethodName, r, &pb.AuthUserGetResponse{})
			if got := status.Convert(err); (got.Code() == codes.OK) != (want == codes.OK) {
				t.Errorf("alice asks for %s: %v", name, err)
			}
		}
	})
}

// TestLocate: the answer names the range of a key and its leader, unless the client knows that one. While
// auth is on, it has no bounds beyond the keys that the client may use.
func TestLocate(t *testing.T) {
	g := runGuarded(t, nil)
	c := carryOver(t.Context(), t, g.conn)
	where := func(user string) string {
		t.Helper()
		err := c.put(t, g.signed(t, user))
		if err != nil || len(c.ranges) != 1 {
			t.Fatalf("a put: %v; ranges %v", err, c.ranges)
		}
		r := c.ranges[0]
		return fmt.Sprintf("[%s,%s) %d", r.Start, r.End, r.Leader)
	}
	if got := where(""); got != "[,m) 1" {
		t.Errorf("without auth: %s", got)
	}
	g.users.Grant("team", authpb.READWRITE, "a", "c")
	g.users.User("alice", "team")
	g.users.Enable()
	g.store.Follow()
	if got := where("alice"); got != "[a,c) 1" {
		t.Errorf("a client that may use only [a,c): %s", got)
	}
	svc := g.node.services
	if svc.locate(t.Context(), put("b", "1"), 1) != nil || svc.locate(t.Context(), &pb.LeaseGrantRequest{}, 0) != nil {
		t.Error("a client is told what it knows, or the range of no key")
	}
}

// TestLocateWithoutReplica: a node that forwards a call names the leader, even if its first guess was right. Otherwise the
// client would keep sending its calls to that node.
func TestLocateWithoutReplica(t *testing.T) {
	for _, leader := range []ids.NodeID{1, 2} { // the first guess is node 1
		for name, req := range map[string]proto.Message{"Range": get("k"), "Put": put("k", "v"), "DeleteRange": nil} {
			fastPathBubble(t, func(t *testing.T, c *fakeCluster) {
				c.Lead(ids.FirstUserRange, leader)
				n := c.nodes[4]
				fast := fastPathCalls(t, n, Config{})["/etcdserverpb.KV/"+name]
				n.Client.Learn(c.Ranges()...)
				var err error
				if call := newCall(t.Context(), t); fast != nil && fast.Begin(call, req) {
					err = (<-call.answers).err
				} else {
					_, err = n.services.KV().DeleteRange(t.Context(), &pb.DeleteRangeRequest{Key: []byte("k")})
				}
				if r := n.services.locate(t.Context(), get("k"), 4); err != nil || r.GetLeader() != uint64(leader) {
					t.Errorf("after a %s with error %v, the range is %v; want leader %v", name, err, r, leader)
				}
			})
		}
	}
}

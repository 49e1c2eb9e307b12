package api

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/audit"
	"github.com/pontoon-kv/pontoon/internal/testing/golden"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/router/clienttest"
	"github.com/prometheus/client_golang/prometheus"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// newAuditLog returns a log that is in memory, and records everything.
func newAuditLog(t *testing.T) *audit.Log { return newAuditLogOn(t, vfs.NewMem()) }

func newAuditLogOn(t *testing.T, fs vfs.FS) *audit.Log {
	l := openAuditLog(audit.Config{Level: audit.Writes, FS: fs, Dir: "audit", Node: "n1"})
	t.Cleanup(func() { _ = l.Close() })
	return l
}

// openAuditLog returns a log whose disk never fills.
func openAuditLog(cfg audit.Config) *audit.Log {
	cfg.Spare = func() int64 { return 1 << 40 }
	cfg.NodeName = func(ids.NodeID) string { return "" }
	cfg.Logger = zap.NewNop()
	cfg.Registerer = prometheus.NewRegistry()
	return audit.New(cfg)
}

// auditReader reads the lines of a server's log.
type auditReader struct {
	t    *testing.T
	log  *audit.Log
	seen int
}

func (g *guarded) audited(t *testing.T) *auditReader {
	return &auditReader{t: t, log: g.node.deps.Audit}
}

// next returns the lines that are new. A call may be answered a moment before it is recorded, so next waits
// for one.
func (a *auditReader) next() (all []audit.Record) {
	a.t.Helper()
	for range 100 {
		resp, err := a.log.Read(a.t.Context(), &pontoonpb.AuditRequest{})
		if err != nil {
			a.t.Fatal(err)
		}
		for _, line := range resp.Lines[a.seen:] {
			var r audit.Record
			if err := json.Unmarshal(line, &r); err != nil {
				a.t.Fatal(err)
			}
			all = append(all, r)
		}
		if a.seen += len(all); len(all) > 0 {
			return all
		}
		time.Sleep(20 * time.Millisecond)
	}
	a.t.Error("no line came")
	return nil
}

// TestAuditLevels: a new method has to be added to the golden file. By default it counts as an operator's
// change.
func TestAuditLevels(t *testing.T) {
	var b strings.Builder
	for _, method := range guard.Methods() {
		fmt.Fprintln(&b, method, audit.LevelOf(method))
	}
	golden.Check(t, "audit-levels.txt", b.String())
}

// TestEachChangeHasOneLine calls every method that can change something. Many requests fail, because they
// have little more than a key. That makes no difference.
func TestEachChangeHasOneLine(t *testing.T) { overBoth(t, testEachChangeHasOneLine) }

func testEachChangeHasOneLine(t *testing.T) {
	g := runGuarded(t, nil)
	a := g.audited(t)
	for _, m := range g.methods(t) {
		reads := audit.LevelOf(m.name) == audit.Off
		if reads && m.streams {
			continue // it may not end
		}
		req := m.least()
		switch r := req.(type) {
		case *pb.AlarmRequest:
			r.Action = pb.AlarmRequest_DEACTIVATE
		case *pb.DowngradeRequest:
			r.Action = pb.DowngradeRequest_ENABLE
		case *pontoonpb.NodeLogRequest:
			r.Level, r.ForMs = "debug", 1
		}
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		err := m.call(ctx, g.conn, req)
		cancel()
		if reads {
			continue // a line about it would be found with that of the next method
		}
		got := a.next()
		if len(got) != 1 || !strings.HasSuffix(m.name, "."+got[0].Method) || got[0].Address == "" ||
			got[0].Code != status.Code(err).String() && !errors.Is(err, io.EOF) {
			t.Errorf("%s (%v) has left %+v", m.name, err, got)
		}
	}
}

// TestUnknownOutcome: the line says if a change may have had its effect, because the client has gone or
// because the answer of the range was lost.
func TestUnknownOutcome(t *testing.T) { overBoth(t, testUnknownOutcome) }

func testUnknownOutcome(t *testing.T) {
	g := runGuarded(t, nil)
	a, kv := g.audited(t), pb.NewKVClient(g.conn)
	if _, err := kv.Put(t.Context(), put("a", "1")); err != nil {
		t.Fatal(err)
	}
	if got := a.next(); got[0].Outcome != "" || got[0].Revision != 2 || got[0].Keys[0].Key != "a" {
		t.Errorf("a put has left %+v", got)
	}
	g.node.OnWrite = func(rangegroup.Request) error { return &ids.AmbiguousError{Reason: "lost"} }
	if _, err := kv.Put(t.Context(), put("b", "1")); status.Code(err) != codes.Unavailable {
		t.Fatal(err)
	}
	if got := a.next(); len(got) != 1 || got[0].Outcome != audit.Unknown || got[0].Code != "Unavailable" {
		t.Errorf("a put without an answer has left %+v", got)
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	held := &clienttest.Held{}
	g.node.OnWrite, g.node.OnSubmit = nil, func(done func(proto.Message, error)) {
		held.Add(done)
		cancel()
	}
	if _, err := kv.Put(ctx, put("c", "1")); status.Code(err) != codes.Canceled {
		t.Fatal(err)
	}
	if got := a.next(); len(got) != 1 || got[0].Outcome != audit.Unknown || got[0].Code != "Canceled" {
		t.Errorf("a put of a client that has gone has left %+v", got)
	}
	for _, done := range held.Take() {
		done(nil, &ids.AmbiguousError{Reason: "lost"})
	}
}

// TestAuditAddress: the address of a client that uses JSON is the one that the node has seen, whatever the
// client says.
func TestAuditAddress(t *testing.T) { overBoth(t, testAuditAddress) }

func testAuditAddress(t *testing.T) {
	g := runGuarded(t, nil)
	a := g.audited(t)
	for _, header := range []string{"", "X-Forwarded-For", "Grpc-Metadata-X-Forwarded-For", "Forwarded"} {
		req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+g.addr+"/v3/kv/put",
			strings.NewReader(`{"key":"YQ==","value":"c2VjcmV0"}`))
		if err != nil {
			t.Fatal(err)
		}
		if header != "" {
			req.Header.Set(header, "192.0.2.1")
		}
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		_ = resp.Body.Close()
		if got := a.next(); len(got) != 1 || got[0].Address != "127.0.0.1" || got[0].Keys[0].Key != "a" {
			t.Errorf("with the header %q, a put has left %+v", header, got)
		}
	}
	http.DefaultClient.CloseIdleConnections()
}

// BenchmarkAuditedPut compares puts with and without the log. They go through gRPC, and no range does any
// work for them. "cpu-ns/op" is the CPU time of client and server together, which other programs on the
// machine hardly change.
func BenchmarkAuditedPut(b *testing.B) {
	for _, level := range []audit.Level{audit.Off, audit.Writes} {
		b.Run("audit="+string(level), func(b *testing.B) {
			log := openAuditLog(audit.Config{Level: level, FS: vfs.Default, Dir: b.TempDir(), Node: "n1"})
			defer log.Close()
			svc := benchServices(b)
			svc.audit = log
			s, err := NewServer(serving(ServerConfig{}), svc)
			if err != nil {
				b.Fatal(err)
			}
			defer s.Close()
			l, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				b.Fatal(err)
			}
			go func() { _ = s.Serve(l) }()
			conn, err := grpc.NewClient(l.Addr().String(),
				grpc.WithTransportCredentials(insecure.NewCredentials()))
			if err != nil {
				b.Fatal(err)
			}
			defer conn.Close()
			kv, req := pb.NewKVClient(conn), put("key0100abc", string(make([]byte, 256)))
			begun := cpuTime(b)
			b.SetParallelism(100)
			b.RunParallel(func(p *testing.PB) {
				for p.Next() {
					if _, err := kv.Put(b.Context(), req); err != nil {
						b.Error(err)
						return
					}
				}
			})
			b.ReportMetric(float64(cpuTime(b)-begun)/float64(b.N), "cpu-ns/op")
		})
	}
}

func cpuTime(b *testing.B) time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		b.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// TestAuditUsers: a line names the user, also that of the call that turns auth off. Refusals of every kind
// are recorded, and no password or token is.
func TestAuditUsers(t *testing.T) { overBoth(t, testAuditUsers) }

func testAuditUsers(t *testing.T) {
	g := runGuarded(t, nil)
	g.users.Grant("reader", authpb.READ, "/a", "")
	g.users.User("alice", "reader")
	g.users.Enable()
	g.store.Follow()
	a := g.audited(t)
	login := func(user string) context.Context {
		t.Helper()
		r := &pb.AuthenticateRequest{Name: user, Password: user}
		resp, err := pb.NewAuthClient(g.conn).Authenticate(t.Context(), r)
		if err != nil {
			t.Fatal(err)
		}
		return metadata.AppendToOutgoingContext(t.Context(), rpctypes.TokenFieldNameGRPC, resp.Token)
	}
	alice, root := login("alice"), login("root")
	wrong := metadata.AppendToOutgoingContext(t.Context(), rpctypes.TokenFieldNameGRPC, "a-secret-token")
	if _, err := pb.NewKVClient(g.conn).Range(alice, get("/a")); err != nil {
		t.Error(err)
	}
	method := func(name string) serverMethod {
		all := g.methods(t)
		is := func(m serverMethod) bool { return strings.HasSuffix(m.name, name) }
		return all[slices.IndexFunc(all, is)]
	}
	for _, c := range []struct {
		ctx    context.Context
		method string
		req    proto.Message
		want   string
	}{
		{alice, "KV/Put", put("/b", "a-secret-value"), "alice KV/Put [put /b] map[] refused"},
		{alice, "KV/Range", get("/b"), "alice KV/Range [get /b] map[] refused"},
		{alice, "KV/RangeStream", get("/b"), "alice KV/RangeStream [get /b] map[] refused"},
		{alice, "Watch/Watch", nil, "alice Watch/Watch [watch a] map[] refused"},
		{alice, "Lock/Unlock", &pontoonpb.UnlockRequest{Key: []byte("/b")},
			"alice Lock/Unlock [ /b] map[] refused"},
		{alice, "Maintenance/Snapshot", nil, "alice Maintenance/Snapshot [] map[] refused"},
		{t.Context(), "KV/Put", put("/a", ""), " KV/Put [put /a] map[] refused"},
		{wrong, "KV/Put", put("/a", ""), " KV/Put [put /a] map[] refused"},
		{t.Context(), "Auth/Authenticate", &pb.AuthenticateRequest{Name: "root", Password: "a-secret-guess"},
			" Auth/Authenticate [] map[user:root] refused"},
		{root, "Auth/UserChangePassword",
			&pb.AuthUserChangePasswordRequest{Name: "alice", Password: "a-secret-word"},
			"root Auth/UserChangePassword [] map[user:alice] "},
		{root, "Auth/AuthDisable", nil, "root Auth/AuthDisable [] map[] "},
	} {
		m := method(c.method)
		if c.req == nil {
			c.req = m.least()
		}
		err := m.call(c.ctx, g.conn, c.req)
		var got []string
		for _, r := range a.next() {
			var keys []string
			for _, k := range r.Keys {
				keys = append(keys, k.Op+" "+k.Key+k.End)
			}
			got = append(got, fmt.Sprint(r.User, " ", r.Method, " ", keys, " ", r.Request, " ", r.Outcome))
		}
		if len(got) != 1 || got[0] != c.want {
			t.Errorf("%s (%v) has left %q, want %q", c.method, err, got, c.want)
		}
	}
	resp, err := g.node.deps.Audit.Read(t.Context(), &pontoonpb.AuditRequest{})
	if text := fmt.Sprintf("%s", resp.GetLines()); err != nil || strings.Contains(text, "secret") {
		t.Errorf("the log has a secret, or cannot be read: %v\n%s", err, text)
	}
}

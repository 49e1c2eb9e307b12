package audit

import (
	"context"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/testing/golden"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

func header(revision int64) *pb.ResponseHeader { return &pb.ResponseHeader{Revision: revision} }

func putOp(key string) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(key)}}}
}

func getOp(key string) *pb.RequestOp {
	r := &pb.RangeRequest{Key: []byte(key)}
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: r}}
}

func deletes(key, end string) *pb.DeleteRangeRequest {
	return &pb.DeleteRangeRequest{Key: []byte(key), RangeEnd: []byte(end)}
}

func deleteOp(key string) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: deletes(key, "")}}
}

func deletedOp(keys int64) *pb.ResponseOp {
	return &pb.ResponseOp{Response: &pb.ResponseOp_ResponseDeleteRange{ResponseDeleteRange: &pb.DeleteRangeResponse{Deleted: keys}}}
}

func nested(ops ...*pb.RequestOp) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: &pb.TxnRequest{Success: ops}}}
}

// TestLines compares lines with a golden file, because programs read them.
func TestLines(t *testing.T) {
	l := newLog(Config{Level: Off, FS: vfs.NewMem(), Node: "n1"})
	at := time.Date(2026, 3, 1, 8, 30, 0, 120_003_999, time.FixedZone("", 3600))
	long := strings.Repeat("x", textMax-4) + "äöü"
	var b strings.Builder
	for _, c := range []Call{
		{Method: "/etcdserverpb.KV/Put", Request: &pb.PutRequest{Key: []byte("/a"), Value: []byte("v")},
			Response: &pb.PutResponse{Header: header(7)},
			User:     "alice", Certificate: "ops", Serial: "1f", Address: "10.0.0.7:4711"},
		{Method: "/etcdserverpb.KV/DeleteRange", Request: deletes("\xff\x00\"\\ä", "\x00")},
		{Method: "/etcdserverpb.KV/DeleteRange", Request: deletes(long, "y"), User: long + "é"},
		{Method: "/etcdserverpb.KV/Txn", Request: &pb.TxnRequest{
			Compare: []*pb.Compare{{Key: []byte("c")}, {Key: []byte("a")}, {Key: []byte("d")}},
			Success: []*pb.RequestOp{getOp("r"), putOp("a"), nested(putOp("b"), putOp("a"), getOp("e"))},
			Failure: []*pb.RequestOp{getOp("a")},
		}, Err: context.Canceled},
		{Method: "/etcdserverpb.KV/Txn", Request: &pb.TxnRequest{
			Compare: []*pb.Compare{{Key: []byte("c")}},
			Success: []*pb.RequestOp{putOp("not written")},
			Failure: []*pb.RequestOp{getOp("a")},
		}, Response: &pb.TxnResponse{Header: header(8)}},
		{Method: "/etcdserverpb.KV/Put", Request: &pb.PutRequest{Key: []byte("/a"), PrevKv: true}},
		{Method: "/pontoonpb.Admin/SnapshotSave", Request: &pontoonpb.SnapshotSaveRequest{Prefix: []byte("/a/")}},
		{Method: NodeStart, Request: &Config{Level: Changes, Reads: []string{"/a/", "/b/"}}},
		{Method: "/v3lockpb.Lock/Lock", Request: &pontoonpb.LockRequest{Name: []byte("l")},
			Response: &pontoonpb.LockResponse{
				Key: []byte("l/1f"), Header: &pontoonpb.EtcdHeader{Revision: 9},
			}},
		{Method: "/v3lockpb.Lock/Lock", Request: &pontoonpb.LockRequest{Name: []byte("l")},
			Err: status.Error(codes.Unknown, "etcdserver: permission denied")},
		{Method: "/etcdserverpb.Lease/LeaseGrant", Request: &pb.LeaseGrantRequest{TTL: 60},
			Response: &pb.LeaseGrantResponse{ID: 0x1234abcd}},
		{Method: LeaseExpired, Request: &pb.LeaseRevokeRequest{ID: 0x1234abcd},
			Response: &pb.LeaseRevokeResponse{Header: header(9)}},
		{Method: "/etcdserverpb.Auth/UserGrantRole",
			Request:  &pb.AuthUserGrantRoleRequest{User: "a,b", Role: `"r"`},
			Response: (*pb.AuthUserGrantRoleResponse)(nil), Err: rpctypes.ErrGRPCRoleNotFound},
		{Method: "/etcdserverpb.Auth/Authenticate",
			Request: &pb.AuthenticateRequest{
				Name: "root:secret", Password: "p",
			}, Err: rpctypes.ErrGRPCAuthFailed},
		{Method: "/etcdserverpb.Cluster/MemberAdd",
			Request:  &pb.MemberAddRequest{PeerURLs: []string{"http://u:p@n4:2380", "x"}},
			Response: &pb.MemberAddResponse{Member: &pb.Member{ID: 0xabc}}},
		{Method: "/pontoonpb.Admin/SettingPut",
			Request: &pontoonpb.SettingRecord{Name: "x", Value: []byte("v")}},
		{Method: "/pontoonpb.Admin/NodeState",
			Request: &pontoonpb.SetNodeState{Node: 0xabc, State: pontoonpb.NodeState_NODE_GONE},
			Err:     status.Error(codes.Unavailable, "no answer")},
		{Method: "/pontoonpb.Admin/RangeMove", Request: &pontoonpb.RangeMoveRequest{RangeId: 3, From: 0xa1, To: 0xa2}},
		{Method: "/pontoonpb.Recovery/RangeRecover", Request: &pontoonpb.RecoveryRequest{Lost: []uint64{0xa2, 0xabc}}},
		{Method: "/etcdserverpb.Cluster/MemberRemove", Request: &pb.MemberRemoveRequest{ID: 0xa2}},
		{Method: "/pontoonpb.Admin/RangeSplit", Request: &pontoonpb.RangeSplitRequest{Key: []byte("m")},
			Response: &pontoonpb.RangeChangeResponse{
				Before: []*pontoonpb.Descriptor{{Id: 3}}, After: []*pontoonpb.Descriptor{{Id: 3}, {Id: 9}},
			}},
		{Method: "/etcdserverpb.KV/Put", Request: &pb.PutRequest{Key: []byte("/a"), Lease: 0x1234abcd}},
		{Method: "/etcdserverpb.KV/DeleteRange", Request: deletes("/a", "/b"),
			Response: &pb.DeleteRangeResponse{Header: header(10), Deleted: 2}},
		{Method: "/etcdserverpb.KV/DeleteRange", Request: deletes("/a", ""), Response: &pb.DeleteRangeResponse{Header: header(11)}},
		{Method: "/etcdserverpb.KV/Txn", Request: &pb.TxnRequest{Success: []*pb.RequestOp{deleteOp("/a"), deleteOp("/b")}},
			Response: &pb.TxnResponse{Header: header(12), Succeeded: true, Responses: []*pb.ResponseOp{deletedOp(0), deletedOp(1)}}},
		{Method: "/etcdserverpb.KV/Txn", Request: &pb.TxnRequest{Success: []*pb.RequestOp{deleteOp("/a"), putOp("/b")}},
			Response: &pb.TxnResponse{Header: header(13), Succeeded: true, Responses: []*pb.ResponseOp{deletedOp(0), {}}}},
	} {
		c.Time = at
		code, outcome := outcomeOf(c.Err)
		line := l.encode(new(encoder), &c, code, outcome)
		b.WriteString(strings.ReplaceAll(string(line), long[:textMax-4], "x…x"))
		var r Record // what a program reads
		if err := json.Unmarshal(line, &r); err != nil {
			t.Errorf("%s: %v", line, err)
		}
		if again, err := json.Marshal(&r); err != nil || !sameJSON(t, again, line) {
			t.Errorf("Record does not have all of the line:\n%s%s", line, again)
		}
		if d, ok := c.Request.(*pb.DeleteRangeRequest); ok {
			if key := Unescape(r.Keys[0].Key); key != string(d.Key[:min(len(d.Key), textMax)]) {
				t.Errorf("key %q, want %q", key, d.Key)
			}
		}
	}
	golden.Check(t, "lines.txt", b.String())
}

func sameJSON(t *testing.T, a, b []byte) bool {
	t.Helper()
	var x, y map[string]any
	if json.Unmarshal(a, &x) != nil || json.Unmarshal(b, &y) != nil {
		return false
	}
	return reflect.DeepEqual(x, y)
}

// TestContinuedRecords: a record has all keys, on lines that stand for themselves. A denied call gets one line.
func TestContinuedRecords(t *testing.T) {
	run(t, Config{Level: Writes}, func(w *world) {
		txn := &pb.TxnRequest{}
		var want []string
		for i := range 128 {
			want = append(want, fmt.Sprint(i, strings.Repeat("k\xff", 2*i)))
			txn.Success = append(txn.Success, putOp(want[i]))
		}
		call := Call{Time: time.Now(), Method: pb.KV_Txn_FullMethodName, User: "alice", Request: txn}
		call.Response = &pb.TxnResponse{Header: header(5), Succeeded: true}
		w.Record(call)
		text := w.text()
		for line := range strings.Lines(text) {
			if len(line) > lineLimit {
				t.Errorf("a line has %d bytes", len(line))
			}
		}
		var got []string
		parts := records(t, text)
		for i, r := range parts {
			numbered := r.Part == i+1 && r.Seq == int64(i+1) && r.Continued == (i < len(parts)-1)
			if !numbered || r.User != "alice" || r.Revision != 5 || !*r.Succeeded {
				t.Errorf("line %d is %+v", i, r)
			}
			for _, k := range r.Keys {
				got = append(got, Unescape(k.Key))
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("got %d keys, want %d", len(got), len(want))
		}
		if found := w.ask(between(want[127], "")).Lines; len(found) != 1 {
			t.Errorf("a search for the last key finds %d lines", len(found))
		}

		call.Response, call.Err = nil, rpctypes.ErrGRPCPermissionDenied
		w.Record(call)
		denied := records(t, w.text())[len(parts):]
		if len(denied) != 1 || denied[0].Continued || len(denied[0].Keys)+denied[0].MoreKeys != len(want) {
			t.Errorf("a denied call has left %d lines", len(denied))
		}
	})
}

// planter fills every text in messages with a secret of its own.
type planter struct {
	n      int
	fields map[string]string // secret → the field that has it
}

func (p *planter) secret(field string) string {
	p.n++
	s := fmt.Sprintf("secret%04dx", p.n)
	p.fields[s] = field
	return s
}

// fill fills a message. Messages of the same type may lie in each other (Txn), down to the given depth.
func (p *planter) fill(m protoreflect.Message, path string, depth int) {
	for i := range m.Descriptor().Fields().Len() {
		f := m.Descriptor().Fields().Get(i)
		if f.ContainingOneof() != nil && !f.HasOptionalKeyword() && m.WhichOneof(f.ContainingOneof()) != nil {
			continue // fillEach has chosen another one
		}
		p.fillField(m, f, path+"."+string(f.Name()), depth)
	}
}

func (p *planter) fillField(m protoreflect.Message, f protoreflect.FieldDescriptor, path string, depth int) {
	value := func(into protoreflect.Value) (protoreflect.Value, bool) {
		switch f.Kind() {
		case protoreflect.StringKind:
			if strings.HasSuffix(string(f.Name()), "URLs") {
				url := "http://u:" + p.secret(path) + "@host:1/" + p.secret(path)
				return protoreflect.ValueOfString(url), true
			}
			return protoreflect.ValueOfString(p.secret(path)), true
		case protoreflect.BytesKind:
			return protoreflect.ValueOfBytes([]byte(p.secret(path))), true
		case protoreflect.MessageKind:
			if depth > 0 {
				p.fill(into.Message(), path, depth-1)
				return into, true
			}
		}
		return protoreflect.Value{}, false
	}
	switch {
	case f.IsMap():
		k := protoreflect.ValueOfString(p.secret(path)).MapKey() // no map has other keys yet
		v := m.Mutable(f).Map().NewValue()
		if f.MapValue().Kind() == protoreflect.StringKind {
			v = protoreflect.ValueOfString(p.secret(path))
		}
		m.Mutable(f).Map().Set(k, v)
	case f.IsList() && f.Kind() == protoreflect.MessageKind && f.Message().Oneofs().Len() > 0:
		each := f.Message().Oneofs().Get(0).Fields() // an element for each alternative
		for i := range each.Len() {
			e := m.Mutable(f).List().AppendMutable().Message()
			if depth > 0 {
				p.fillField(e, each.Get(i), path+"."+string(each.Get(i).Name()), depth-1)
				p.fill(e, path, depth-1)
			}
		}
	case f.IsList():
		list := m.Mutable(f).List()
		if v, ok := value(list.NewElement()); ok {
			list.Append(v)
		}
	default:
		if v, ok := value(m.NewField(f)); ok {
			m.Set(f, v)
		}
	}
}

// parts returns a message, and for each element of its lists a message that has nothing else: a record has
// only one branch of a transaction.
func parts(m protoreflect.Message) []proto.Message {
	all := []proto.Message{m.Interface()}
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		for i := 0; f.IsList() && i < v.List().Len(); i++ {
			one := m.New()
			one.Mutable(f).List().Append(v.List().Get(i))
			all = append(all, one.Interface())
		}
		return true
	})
	return all
}

// types are those of a method's request and response.
type types [2]protoreflect.MessageDescriptor

// messages returns the types of a method's request and response by the method's name, for all services of
// etcd's API and our own for operators. Those for locks and elections have no service in their file.
func messages(t *testing.T) map[string]types {
	t.Helper()
	all := map[string]types{}
	protoregistry.GlobalFiles.RangeFiles(func(f protoreflect.FileDescriptor) bool {
		for i := range f.Services().Len() {
			s := f.Services().Get(i)
			if f.Package() != "etcdserverpb" && s.FullName() != "pontoonpb.Admin" && s.Name() != "Recovery" && s.Name() != "Usage" {
				continue
			}
			for j := range s.Methods().Len() {
				m := s.Methods().Get(j)
				all[fmt.Sprintf("/%s/%s", s.FullName(), m.Name())] = types{m.Input(), m.Output()}
			}
		}
		return true
	})
	concurrency := (&pontoonpb.LockRequest{}).ProtoReflect().Descriptor().ParentFile().Messages()
	for i := range concurrency.Len() {
		m := concurrency.Get(i)
		if name, ok := strings.CutSuffix(string(m.Name()), "Request"); ok {
			all["/v3lockpb.Lock/"+name] = types{m, concurrency.ByName(protoreflect.Name(name + "Response"))}
		}
	}
	if len(all) < 60 {
		t.Fatalf("only %d methods", len(all))
	}
	return all
}

// TestSecrets plants a secret in every text of every request and response. Only the fields in the golden
// file may get into the log: keys, and names of things. Look at each that is added there.
func TestSecrets(t *testing.T) {
	p := &planter{fields: map[string]string{}}
	fs := vfs.NewMem()
	run(t, Config{Level: Writes, FS: fs}, func(w *world) {
		for method, both := range messages(t) {
			var filled [2]protoreflect.Message
			for i, d := range both {
				typ, err := protoregistry.GlobalTypes.FindMessageByName(d.FullName())
				if err != nil {
					t.Fatal(err)
				}
				filled[i] = typ.New()
				p.fill(filled[i], string(d.Name()), 4)
			}
			for i, req := range parts(filled[0]) {
				c := Call{Time: time.Now(), Method: method, Request: req, Response: filled[1].Interface()}
				w.Record(c)
				c.Response, c.Err = nil, rpctypes.ErrGRPCPermissionDenied
				c.User = fmt.Sprint(method, i) // refusals of one user get ten lines in a second
				w.Record(c)
			}
		}
		text := w.text()
		found := map[string]bool{}
		for secret, field := range p.fields {
			if strings.Contains(text, secret) {
				found[field] = true
			}
		}
		var names []string
		for name := range found {
			names = append(names, name)
			for _, never := range []string{"value", "password", "token", "kv", "blob", "data"} {
				last := strings.ToLower(name[strings.LastIndexByte(name, '.')+1:])
				if strings.Contains(last, never) {
					t.Errorf("%s gets into the log", name)
				}
			}
		}
		slices.Sort(names)
		golden.Check(t, "fields.txt", strings.Join(names, "\n")+"\n")
		if n := strings.Count(text, "\n"); n < 90 {
			t.Errorf("only %d calls were recorded", n)
		}
	})
}

func BenchmarkRecord(b *testing.B) {
	l := newLog(Config{Level: Writes, FS: vfs.Default, Dir: b.TempDir(), Node: "n1"})
	defer l.Close()
	c := Call{
		Time: time.Now(), Method: "/etcdserverpb.KV/Put",
		Request:  &pb.PutRequest{Key: []byte("/registry/pods/default/web-0")},
		Response: &pb.PutResponse{Header: header(123456789)}, User: "alice", Address: "10.0.0.7:47110",
	}
	b.ReportAllocs()
	b.RunParallel(func(p *testing.PB) {
		for p.Next() {
			l.Record(c)
		}
	})
}

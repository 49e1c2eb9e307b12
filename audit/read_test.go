package audit

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

func (w *world) ask(r *pontoonpb.AuditRequest) *pontoonpb.AuditResponse {
	w.t.Helper()
	resp, err := w.Read(context.Background(), r)
	if err != nil {
		w.t.Fatal(err)
	}
	return resp
}

// keysOf returns the first keys of lines, without a common prefix.
func keysOf(t *testing.T, resp *pontoonpb.AuditResponse) string {
	t.Helper()
	var keys []string
	for _, l := range resp.Lines {
		r := records(t, string(l))[0]
		key := Unescape(r.Keys[0].Key)
		keys = append(keys, key[:min(3, len(key))])
	}
	return strings.Join(keys, " ")
}

func puts(key string) *pb.PutRequest { return &pb.PutRequest{Key: []byte(key)} }

func between(key, end string) *pontoonpb.AuditRequest {
	return &pontoonpb.AuditRequest{Key: []byte(key), RangeEnd: []byte(end)}
}

func TestRead(t *testing.T) {
	run(t, Config{Level: Writes}, func(w *world) {
		if resp := w.ask(&pontoonpb.AuditRequest{}); len(resp.Lines) != 0 || resp.Level != "writes" {
			t.Errorf("an empty log has %v", resp)
		}
		begun := time.Now()
		long := strings.Repeat("k", textMax+36)
		for _, c := range []Call{
			{Request: puts("/a"), User: "alice"},
			{Request: deletes("/b", "/d"), User: "bob"},
			{Request: puts("\xff\x00"), Certificate: "alice"},
			{Request: puts("x1" + long), User: "bob", Certificate: "alice"},
			{Request: deletes("x2", "x2"+long)},
			{Request: deletes("z", "\x00")},
			{Request: &pb.TxnRequest{Success: []*pb.RequestOp{putOp("/e"), putOp("/f")}}},
		} {
			switch c.Request.(type) {
			case *pb.PutRequest:
				c.Method = "/etcdserverpb.KV/Put"
			case *pb.DeleteRangeRequest:
				c.Method = "/etcdserverpb.KV/DeleteRange"
			default:
				c.Method = "/etcdserverpb.KV/Txn"
			}
			c.Time = time.Now()
			w.Record(c)
			time.Sleep(time.Second)
		}
		at := func(s int) int64 { return begun.Add(time.Duration(s) * time.Second).UnixNano() }
		for _, c := range []struct {
			r    *pontoonpb.AuditRequest
			want string
		}{
			{&pontoonpb.AuditRequest{}, "/a /b \xff\x00 x1k x2 z /e"},
			{between("/a", ""), "/a"},
			{between("/c", ""), "/b"},
			{between("/d", ""), ""},
			{between("/f", ""), "/e"},
			{between("/", "0"), "/a /b /e"},
			{between("y", "\x00"), "\xff\x00 z"},
			{between("\xff\x00", ""), "\xff\x00 z"},
			{between("x1"+long, ""), "x1k"},
			{between("x1"+long+"k", ""), ""},
			{between("x1"+long[:textMax+26], "x1"+long+"z"), "x1k"},
			{between("x2"+long[:textMax+35], ""), "x2"},
			{&pontoonpb.AuditRequest{User: "alice"}, "/a \xff\x00"},
			{&pontoonpb.AuditRequest{Method: "put"}, "/a \xff\x00 x1k"},
			{&pontoonpb.AuditRequest{Method: "KV/Txn"}, "/e"},
			{&pontoonpb.AuditRequest{Method: "/etcdserverpb.KV/Txn"}, "/e"},
			{&pontoonpb.AuditRequest{Method: "Lock/Put"}, ""},
			{&pontoonpb.AuditRequest{SinceNs: at(1), UntilNs: at(3)}, "/b \xff\x00"},
			{&pontoonpb.AuditRequest{SinceNs: at(4), User: "alice"}, ""},
			{&pontoonpb.AuditRequest{Limit: 2}, "z /e"},
			{&pontoonpb.AuditRequest{Limit: 7}, "/a /b \xff\x00 x1k x2 z /e"},
		} {
			resp := w.ask(c.r)
			if got := keysOf(t, resp); got != c.want || resp.More != (c.r.Limit == 2) {
				t.Errorf("%v: %q, more %v; want %q", c.r, got, resp.More, c.want)
			}
		}
	})
}

// TestFindDeletions: one filter finds a key's deletions by any method, and its lease leads to the remaining one.
func TestFindDeletions(t *testing.T) {
	run(t, Config{Level: Writes}, func(w *world) {
		txn := func(ops ...*pb.RequestOp) *pb.TxnRequest { return &pb.TxnRequest{Success: ops} }
		for i, c := range []Call{
			{Method: "KV/DeleteRange", Request: deletes("/a", "/c")},
			{Method: "KV/Txn", Request: txn(nested(deleteOp("/b")))},
			{Method: "KV/Txn", Request: txn(putOp("/b"), deleteOp("/d"))},
			{Method: "KV/Put", Request: &pb.PutRequest{Key: []byte("/b"), Lease: 0x7ab}},
			{Method: LeaseExpired, Request: &pb.LeaseRevokeRequest{ID: 0x7ab}},
			{Method: LeaseExpired, Request: &pb.LeaseRevokeRequest{ID: 0x7abc}},
		} {
			c.Time, c.User = time.Now(), fmt.Sprint(i)
			w.Record(c)
		}
		everything := []Answer{{Node: "0.9.0", Response: w.ask(&pontoonpb.AuditRequest{})}}
		for want, r := range map[string]*pontoonpb.AuditRequest{
			"01":  {Key: []byte("/b"), Op: OpDelete},
			"012": {Op: OpDelete},
			"34":  {Lease: 0x7ab},
			"3":   {Lease: 0x7ab, Op: OpPut},
		} {
			for _, resp := range []*pontoonpb.AuditResponse{w.ask(r), Merge(r, everything)} {
				got := ""
				for _, l := range resp.Lines {
					got += records(t, string(l))[0].User
				}
				if got != want {
					t.Errorf("%v finds the calls %s, want %s", r, got, want)
				}
			}
		}
	})
}

// TestReadFiles: a query goes back through the files, and stops when it has what it wants.
func TestReadFiles(t *testing.T) {
	run(t, Config{Level: Writes}, func(w *world) {
		w.files.bytesMax = 1000
		const n = 50
		begun := time.Now()
		for i := range n {
			w.put(fmt.Sprint(100 + i))
			time.Sleep(time.Second)
		}
		for _, limit := range []int{1, 7, 49, 50} {
			resp := w.ask(&pontoonpb.AuditRequest{Limit: int64(limit)})
			got := keysOf(t, resp)
			if len(resp.Lines) != limit || resp.More != (limit < n) ||
				!strings.HasPrefix(got, fmt.Sprint(100+n-limit)) || !strings.HasSuffix(got, "149") {
				t.Errorf("the last %d are %s, more %v", limit, got, resp.More)
			}
		}
		// Files from before that time need not be there.
		numbers, err := w.files.list()
		if err != nil || len(numbers) < 5 {
			t.Fatalf("files %v, %v", numbers, err)
		}
		since := &pontoonpb.AuditRequest{SinceNs: begun.Add(40 * time.Second).UnixNano()}
		if got := keysOf(t, w.ask(since)); !strings.HasPrefix(got, "140 141") {
			t.Errorf("since 40 s: %s", got)
		}
		// What is no line does no harm, however long it is.
		f, err := w.fs.Create(w.files.path(numbers[len(numbers)-2]), "")
		if err != nil {
			t.Fatal(err)
		}
		if _, err := f.Write(append(make([]byte, 3*lineBytesMax), "\n{\"time\":\n"...)); err != nil {
			t.Fatal(err)
		}
		_ = f.Close()
		got := keysOf(t, w.ask(&pontoonpb.AuditRequest{}))
		if !strings.HasPrefix(got, "100") || !strings.HasSuffix(got, "149") {
			t.Errorf("with a damaged file: %s", got)
		}
	})
}

// TestLongNames: names that differ after 64 bytes are told apart, and the lines of 0.8.0, which were cut there, are still found.
func TestLongNames(t *testing.T) {
	run(t, Config{Level: Writes}, func(w *world) {
		stem := strings.Repeat("x", oldTextMax)
		old := fmt.Sprintf(`{"time":"2000-01-01T00:00:00Z","user":%[1]q,"method":"KV/Put","keys":[{"key":%[1]q,"bytes":65}]}`, stem)
		if _, err := w.files.write([]byte(old + "\n")); err != nil {
			t.Fatal(err)
		}
		for _, name := range []string{stem, stem + "a", stem + "b"} {
			w.Record(Call{Time: time.Now(), Method: pb.KV_Put_FullMethodName, User: name, Request: puts(name)})
		}
		for _, r := range []*pontoonpb.AuditRequest{between(stem+"a", ""), {User: stem + "a"}} {
			lines := w.ask(r).Lines
			if len(lines) != 2 || string(lines[0]) != old || !strings.Contains(string(lines[1]), stem+"a") {
				t.Errorf("%v finds %s", r, lines)
			}
		}
	})
}

func TestMerge(t *testing.T) {
	line := func(seconds int, method string, revision int) []byte {
		return fmt.Appendf(nil, `{"time":"2026-03-01T07:30:%02dZ","method":"%s","revision":%d}`,
			seconds, method, revision)
	}
	// The clock of b is 20 s slow. Revision 1 of a member's change is only what its node knew.
	a := &pontoonpb.AuditResponse{Level: "writes", Lines: [][]byte{
		line(30, "KV/Put", 5), line(32, "Cluster/MemberAdd", 1), line(33, "KV/Put", 8), line(34, "KV/Put", 0),
	}}
	b := &pontoonpb.AuditResponse{Level: "writes", Lines: [][]byte{
		line(11, "KV/Txn", 6), []byte("no line"), line(12, "KV/Txn", 7),
	}}
	for _, c := range []struct {
		limit int64
		more  bool
		want  string
	}{
		{0, false, "5 6 7 1 8 0"}, {2, false, "8 0"}, {0, true, "6 7 1 8 0"},
	} {
		b.More = c.more
		resp := Merge(&pontoonpb.AuditRequest{Limit: c.limit}, []Answer{{"a", a}, {"b", b}})
		var got []string
		for _, l := range resp.Lines {
			got = append(got, fmt.Sprint(records(t, string(l))[0].Revision))
		}
		s := strings.Join(got, " ")
		if s != c.want || resp.More != (c.limit > 0 || c.more) || len(resp.Errors) > 0 {
			t.Errorf("limit %d, more %v: %s, more %v, errors %v", c.limit, c.more, s, resp.More, resp.Errors)
		}
	}
}

// TestNotRecorded: the answer says if a node would not have recorded what is asked for.
func TestNotRecorded(t *testing.T) {
	var answers []Answer
	for i, l := range []Level{Writes, Changes, Off, Changes} {
		answers = append(answers, Answer{fmt.Sprint("n", i), &pontoonpb.AuditResponse{Level: string(l)}})
	}
	const (
		off     = "not recorded on n2: no calls, because of --audit=off"
		changes = "not recorded on n1, n3: no puts, deletes, transactions and leases, " +
			"because of --audit=changes"
	)
	for _, c := range []struct {
		r    *pontoonpb.AuditRequest
		want string
	}{
		{&pontoonpb.AuditRequest{}, off},
		{&pontoonpb.AuditRequest{Method: "UserAdd"}, off},
		{&pontoonpb.AuditRequest{Method: "UserAdd", Key: []byte("k")}, off},
		{&pontoonpb.AuditRequest{Method: "put"}, off + "\n" + changes},
		{between("k", ""), off + "\n" + changes},
	} {
		if got := strings.Join(Merge(c.r, answers).Errors, "\n"); got != c.want {
			t.Errorf("%v: %s", c.r, got)
		}
	}
}

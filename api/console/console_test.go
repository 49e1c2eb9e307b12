package console

import (
	"bytes"
	"compress/gzip"
	"context"
	"io"
	"io/fs"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// budget bounds what a browser has to load, packed.
const budget = 120 << 10

func TestBudget(t *testing.T) {
	total := 0
	err := fs.WalkDir(dist, "dist", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		text, err := dist.ReadFile(name)
		if f := newFile(name, text); f.packed != nil {
			total += len(f.packed)
		} else {
			total += len(text)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	if total < 10<<10 || total > budget {
		t.Errorf("the console has %d bytes, packed; it may have %d", total, budget)
	}
}

func get(t *testing.T, h http.Handler, method, path string, header ...string) *http.Response {
	t.Helper()
	r := httptest.NewRequest(method, "http://127.0.0.1:1"+path, nil)
	for i := 0; i < len(header); i += 2 {
		r.Header.Set(header[i], header[i+1])
	}
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	return w.Result()
}

func body(t *testing.T, r io.Reader) string {
	t.Helper()
	text, err := io.ReadAll(r)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func TestFiles(t *testing.T) {
	h, err := Handler(Session{ReadOnly: true})
	if err != nil {
		t.Fatal(err)
	}
	for path, want := range map[string]struct {
		code int
		kind string
	}{
		Path:                  {200, "text/html; charset=utf-8"},
		Path + "console.js":   {200, "text/javascript; charset=utf-8"},
		Path + "console.css":  {200, "text/css; charset=utf-8"},
		Path + "icon.svg":     {200, "image/svg+xml"},
		Path + "session.json": {200, "application/json"},
		Path + "dist/":        {404, "text/plain; charset=utf-8"},
		Path + "../go.mod":    {404, "text/plain; charset=utf-8"},
	} {
		r := get(t, h, "GET", path)
		if r.StatusCode != want.code || r.Header.Get("Content-Type") != want.kind {
			t.Errorf("%s: %s, %s", path, r.Status, r.Header.Get("Content-Type"))
		}
		if r.Header.Get("Content-Security-Policy") != policy ||
			r.Header.Get("X-Content-Type-Options") != "nosniff" {
			t.Errorf("%s lacks headers: %v", path, r.Header)
		}
	}
	got := body(t, get(t, h, "GET", Path+"session.json").Body)
	if !strings.HasPrefix(got, `{"readOnly":true,"auditMethods":[`) || !strings.Contains(got, `"KV/Put"`) {
		t.Errorf("session: %s", got)
	}
	if r := get(t, h, "POST", Path); r.StatusCode != http.StatusMethodNotAllowed {
		t.Errorf("POST: %s", r.Status)
	}
}

// TestOnce: a browser loads a file again only after it has changed, and packed if it can.
func TestOnce(t *testing.T) {
	h, err := Handler(Session{})
	if err != nil {
		t.Fatal(err)
	}
	plain := get(t, h, "GET", Path+"console.js")
	packed := get(t, h, "GET", Path+"console.js", "Accept-Encoding", "gzip, br")
	z, err := gzip.NewReader(packed.Body)
	if err != nil || packed.Header.Get("Content-Encoding") != "gzip" {
		t.Fatal(packed.Header, err)
	}
	if text := body(t, z); text != body(t, plain.Body) || strings.Contains(text, "sourceMappingURL") {
		t.Error("the packed file is another one")
	}
	tag := packed.Header.Get("ETag")
	if tag == plain.Header.Get("ETag") {
		t.Error("both forms have the same tag")
	}
	again := get(t, h, "GET", Path+"console.js", "Accept-Encoding", "gzip", "If-None-Match", tag)
	if again.StatusCode != http.StatusNotModified || body(t, again.Body) != "" {
		t.Errorf("%s", again.Status)
	}
}

func TestPrivate(t *testing.T) {
	next := http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})
	p := NewPrivate(&net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 1}, next)
	key := strings.TrimPrefix(p.URL(), "http://127.0.0.1:1")
	r := get(t, p, "GET", key)
	cookies := r.Cookies()
	if r.StatusCode != http.StatusSeeOther || r.Header.Get("Location") != Path || len(cookies) != 1 {
		t.Fatalf("%s: %v", r.Status, r.Header)
	}
	c := cookies[0]
	if !c.HttpOnly || c.SameSite != http.SameSiteStrictMode || strings.Contains(p.URL(), c.Value) {
		t.Errorf("cookie %v", c)
	}
	with := c.Name + "=" + c.Value
	for _, test := range []struct {
		method, path string
		header       []string
		want         int
	}{
		{"GET", Path, []string{"Cookie", with}, 200},
		{"POST", "/v3/kv/put", []string{"Cookie", with}, 200},
		{"POST", "/v3/kv/put", []string{"Cookie", with, "Sec-Fetch-Site", "cross-site"}, 403},
		{"POST", key, nil, 403},
		{"GET", Path, nil, 403},
		{"GET", Path, []string{"Cookie", with + "x"}, 403},
		{"GET", Path + "?key=", nil, 403},
	} {
		if got := get(t, p, test.method, test.path, test.header...).StatusCode; got != test.want {
			t.Errorf("%v: %d", test, got)
		}
	}
	other := httptest.NewRequest("GET", "http://evil.example:1"+key, nil)
	w := httptest.NewRecorder()
	if p.ServeHTTP(w, other); w.Code != http.StatusMisdirectedRequest {
		t.Errorf("another host: %d", w.Code)
	}
}

// fakeConn notes the calls that get through.
type fakeConn struct {
	grpc.ClientConnInterface
	calls bytes.Buffer
}

func (c *fakeConn) Invoke(_ context.Context, method string, _, _ any, _ ...grpc.CallOption) error {
	c.calls.WriteString(method + "\n")
	return nil
}

func TestReadOnly(t *testing.T) {
	fake := &fakeConn{}
	conn, ctx := ReadOnly(fake), t.Context()
	for _, test := range []struct {
		method string
		req    any
		passes bool
	}{
		{pb.KV_Range_FullMethodName, &pb.RangeRequest{}, true},
		{pb.KV_Put_FullMethodName, &pb.PutRequest{}, false},
		{pb.KV_Txn_FullMethodName, &pb.TxnRequest{}, false},
		{pb.Maintenance_Alarm_FullMethodName, &pb.AlarmRequest{}, true},
		{pb.Maintenance_Alarm_FullMethodName, &pb.AlarmRequest{Action: pb.AlarmRequest_DEACTIVATE}, false},
		{pontoonpb.Admin_Plan_FullMethodName, &pontoonpb.PlanQuery{}, true},
		{pontoonpb.Admin_RangeSplit_FullMethodName, &pontoonpb.RangeSplitRequest{Preview: true}, true},
		{pontoonpb.Admin_RangeSplit_FullMethodName, &pontoonpb.RangeSplitRequest{}, false},
		{pontoonpb.Admin_NodeState_FullMethodName, &pontoonpb.SetNodeState{}, false},
		{pontoonpb.Admin_SettingPut_FullMethodName, &pontoonpb.SettingRecord{}, false},
		{"/new.Service/Unknown", nil, false},
	} {
		fake.calls.Reset()
		err := conn.Invoke(ctx, test.method, test.req, nil)
		through, refused := fake.calls.Len() > 0, status.Code(err) == codes.PermissionDenied
		if through != test.passes || refused == through {
			t.Errorf("%s %v: %v", test.method, test.req, err)
		}
	}
	for _, method := range []string{
		pb.Lease_LeaseKeepAlive_FullMethodName, pb.Maintenance_Snapshot_FullMethodName,
	} {
		_, err := conn.NewStream(ctx, &grpc.StreamDesc{}, method)
		if status.Code(err) != codes.PermissionDenied {
			t.Errorf("%s: %v", method, err)
		}
	}
}

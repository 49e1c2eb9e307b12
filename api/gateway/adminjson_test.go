package gateway

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"google.golang.org/grpc"
)

// countingConn answers every unary call with an empty response.
type countingConn struct {
	grpc.ClientConnInterface
	calls int
}

func (c *countingConn) Invoke(context.Context, string, any, any, ...grpc.CallOption) error {
	c.calls++
	return nil
}

func TestUnknownJSONFields(t *testing.T) {
	for _, tc := range []struct{ path, body, rejected string }{
		{AdminPath + "setting/put", `{"name":"quota/prefix//u/","vaule":"e30="}`, "vaule"},
		{AdminPath + "setting/put", `{"name":"quota/prefix//u/","value":"e30=","extra":1}`, ""},
		{AdminPath + "setting/put", `{"name":"quota/prefix//u/"}`, ""},
		{AdminPath + "balance/set", `{"pause":["hot"],"dryRun":true}`, "dryRun"},
		{AdminPath + "balance/set", `{"pause":["hot"],"preview":true}`, ""},
		{AdminPath + "range/move", `{"range_id":"3","pinSeconds":1}`, ""},
		{AdminPath + "finish/upgrade", ``, ""},
		{AdminPath + "overview", `{"extra":1}`, ""},
		{"/v3/kv/put", `{"key":"YQ==","extra":1}`, ""},
	} {
		conn := &countingConn{}
		h, err := NewJSON(conn)
		if err != nil {
			t.Fatal(err)
		}
		w := httptest.NewRecorder()
		GatedJSON(h, nil, 1<<20).ServeHTTP(w, httptest.NewRequest(http.MethodPost, tc.path, strings.NewReader(tc.body)))
		code, calls := http.StatusOK, 1
		if tc.rejected != "" {
			code, calls = http.StatusBadRequest, 0
		}
		if w.Code != code || conn.calls != calls || !strings.Contains(w.Body.String(), tc.rejected) {
			t.Errorf("%s %s: status %d after %d calls: %s", tc.path, tc.body, w.Code, conn.calls, w.Body)
		}
	}
}

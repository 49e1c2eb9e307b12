package api

import (
	"io"
	"net/http"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/status"
)

// TestLearnerRefuses: etcd's clients expect this error at a learner, and use another member.
func TestLearnerRefuses(t *testing.T) {
	g := runGuarded(t, nil)
	g.node.learner = true
	kv, m := pb.NewKVClient(g.conn), pb.NewMaintenanceClient(g.conn)
	refused := status.Convert(rpctypes.ErrGRPCNotSupportedForLearner).Message()
	if _, err := kv.Put(t.Context(), put("a", "1")); status.Convert(err).Message() != refused {
		t.Errorf("put: %v", err)
	}
	if _, err := kv.Range(t.Context(), get("a")); status.Convert(err).Message() != refused {
		t.Errorf("linearizable get: %v", err)
	}
	if _, err := kv.Range(t.Context(), &pb.RangeRequest{Key: []byte("a"), Serializable: true}); err != nil {
		t.Errorf("serializable get: %v", err)
	}
	if r, err := m.Status(t.Context(), &pb.StatusRequest{}); err != nil || !r.IsLearner {
		t.Errorf("status: %v, %v", r, err)
	}
	resp, err := http.Get("http://" + g.addr + "/readyz?verbose")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = resp.Body.Close() }()
	body, err := io.ReadAll(resp.Body)
	if want := "[-]non_learner failed"; err != nil || !strings.Contains(string(body), want) {
		t.Errorf("/readyz: %s, %v, want %s", body, err, want)
	}
}

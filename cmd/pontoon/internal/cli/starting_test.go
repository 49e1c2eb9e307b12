package cli

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
)

// TestErrorOfStartingNode uses a server that, like a starting node, serves the overview as JSON but no gRPC.
func TestErrorOfStartingNode(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `{"verdict": "1 problem", "problems": [{"kind": %q, "text": "n1 is starting"}]}`, problem.NodeStarting.Name)
	}))
	defer server.Close()
	o := ConnOptions{Endpoints: []string{server.URL}, Timeout: 100 * time.Millisecond}
	err := o.WithConn(t.Context(), func(ctx context.Context, a *Conn) error { return a.LearnNames(ctx) })
	if text := fmt.Sprint(err); !strings.Contains(text, "n1 is starting") || !strings.Contains(text, "owner.sock") {
		t.Errorf("got %v", err)
	}
}

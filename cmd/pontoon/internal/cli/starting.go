package cli

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/protobuf/encoding/protojson"
)

// startingAdmin also gets the overview from nodes that wait for their cluster. Those leave gRPC connections unanswered, so
// that clients prefer other endpoints, but serve the overview as JSON.
type startingAdmin struct {
	pontoonpb.AdminClient
	conn      *grpc.ClientConn
	endpoints []string
	tls       *tls.Config
}

const (
	// startingAfter is how long gRPC may take to find a node that is ready.
	startingAfter = time.Second
	// startingProbeTimeout leaves a node the two seconds for which it waits for a placement leader.
	startingProbeTimeout = 3 * time.Second
	overviewBytesMax     = 64 << 20
)

// Overview implements pontoonpb.AdminClient.
func (a startingAdmin) Overview(
	ctx context.Context, r *pontoonpb.OverviewRequest, opts ...grpc.CallOption,
) (*pontoonpb.OverviewResponse, error) {
	ctx, cancel := context.WithCancel(ctx)
	results := make(chan *pontoonpb.OverviewResponse)
	for _, endpoint := range a.endpoints {
		go func() {
			var found *pontoonpb.OverviewResponse
			if clock.Sleep(ctx, startingAfter) && a.conn.GetState() != connectivity.Ready {
				if found = a.overviewJSON(ctx, endpoint); found != nil {
					cancel()
				}
			}
			results <- found
		}()
	}
	resp, err := a.AdminClient.Overview(ctx, r, opts...)
	cancel()
	for range a.endpoints {
		if found := <-results; found != nil && err != nil {
			resp, err = found, nil
		}
	}
	return resp, err
}

// StartingError says that a node serves no clients yet.
type StartingError struct{ Endpoint, Problem string }

func (e *StartingError) Error() string {
	return fmt.Sprintf("%s: %s; pontoon cluster status shows what it waits for. If quorum is permanently lost, "+
		"run pontoon range recover on that node with --endpoints unix://DATA-DIR/%s", e.Endpoint, e.Problem, node.OwnerSocketName)
}

// whyUnanswered returns an error with the remedy if a command got no connection because of TLS, or because a node is
// starting. Otherwise it returns nil.
func (a startingAdmin) whyUnanswered(ctx context.Context) error {
	if a.conn.GetState() == connectivity.Ready {
		return nil
	}
	if err := whyTLSFails(ctx, a.endpoints, a.tls); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, startingProbeTimeout)
	defer cancel()
	for _, endpoint := range a.endpoints {
		for _, p := range a.overviewJSON(ctx, endpoint).GetProblems() {
			if p.Kind == problem.NodeStarting.Name {
				return &StartingError{Endpoint: endpoint, Problem: p.Text}
			}
		}
	}
	return nil
}

// overviewJSON returns nil after any failure, because the error of the gRPC call is the one to show.
func (a startingAdmin) overviewJSON(ctx context.Context, endpoint string) *pontoonpb.OverviewResponse {
	switch {
	case strings.HasPrefix(endpoint, "unix:"), strings.HasPrefix(endpoint, "unixs:"):
		return nil
	case strings.Contains(endpoint, "://"):
	case a.tls != nil:
		endpoint = "https://" + endpoint
	default:
		endpoint = "http://" + endpoint
	}
	url := strings.TrimSuffix(endpoint, "/") + "/pontoon/v1/overview"
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, url, strings.NewReader("{}"))
	if err != nil {
		return nil
	}
	resp, err := (&http.Transport{TLSClientConfig: a.tls, DisableKeepAlives: true}).RoundTrip(req)
	if err != nil {
		return nil
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(io.LimitReader(resp.Body, overviewBytesMax))
	out := &pontoonpb.OverviewResponse{}
	if err != nil || (protojson.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(text, out) != nil || out.Verdict == "" {
		return nil
	}
	return out
}

package store

import (
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
)

// fixedStatus is a transport that responds with one status, and records the bodies of the requests.
type fixedStatus struct {
	status int
	bodies []string
}

func (f *fixedStatus) RoundTrip(req *http.Request) (*http.Response, error) {
	body, err := io.ReadAll(req.Body)
	f.bodies = append(f.bodies, string(body))
	return &http.Response{StatusCode: f.status, Body: http.NoBody}, err
}

func TestRetriesAreBounded(t *testing.T) {
	for status, want := range map[int]int{
		http.StatusServiceUnavailable: attemptsMax,
		http.StatusTooManyRequests:    attemptsMax,
		http.StatusForbidden:          1,
		http.StatusNotImplemented:     1,
	} {
		synctest.Test(t, func(t *testing.T) {
			server := &fixedStatus{status: status}
			req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://127.0.0.1/", strings.NewReader("form"))
			if err != nil {
				t.Fatal(err)
			}
			_, err = retryTransport{server}.RoundTrip(req)
			if got := strings.Join(server.bodies, ""); got != strings.Repeat("form", want) || (err != nil) != (want > 1) {
				t.Errorf("status %d: sent %q, want %d requests: %v", status, server.bodies, want, err)
			}
		})
	}
}

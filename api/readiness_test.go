package api

import (
	"errors"
	"net/http"
	"strings"
	"testing"
)

// partitionedBook is the view of a node that reaches the sequencer but not every range leader.
type partitionedBook struct{ fakeBook }

func (partitionedBook) ReachesLeaders() error { return errors.New("n2 is unreachable") }

func TestNotReadyWithoutLeaders(t *testing.T) {
	r := runWith(t, func(n *fakeNode, _ *ServerConfig) { n.services.cluster = partitionedBook{fakeBook{n}} })
	defer r.stop()
	for _, path := range []string{"/readyz", "/health"} {
		code, body := r.http(t, r.addr, path, "")
		if code != http.StatusServiceUnavailable || !strings.Contains(body, "n2 is unreachable") {
			t.Errorf("%s: %d %q", path, code, body)
		}
	}
	if code, body := r.http(t, r.addr, "/livez", ""); code != http.StatusOK {
		t.Errorf("/livez: %d %q", code, body)
	}
}

func TestFailedReplicaFailsOnlyHealth(t *testing.T) {
	r := runWith(t, func(_ *fakeNode, c *ServerConfig) { c.Degraded = func() error { return errors.New("stopped") } })
	defer r.stop()
	for path, want := range map[string]int{"/health": 503, "/health?serializable=true": 200, "/readyz": 200, "/livez": 200} {
		if code, body := r.http(t, r.addr, path, ""); code != want {
			t.Errorf("%s: %d %q, want %d", path, code, body, want)
		}
	}
}

package node

import (
	"context"
	"io"
	"net"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/test/bufconn"
)

// listenInMemory gives the machine's next node a client listener that works in virtual time.
func (m *machine) listenInMemory() {
	m.cfg.Headless, m.cfg.ClientListeners = false, []net.Listener{bufconn.Listen(4096)}
}

// probe sends a GET to that listener, with the usual timeout of a probe.
func (m *machine) probe(path string) (code int, body string) { return m.request(http.MethodGet, path) }

func (m *machine) request(method, path string) (code int, body string) {
	l := m.cfg.ClientListeners[0].(*bufconn.Listener)
	client := http.Client{Timeout: 2 * time.Second, Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext:       func(ctx context.Context, _, _ string) (net.Conn, error) { return l.DialContext(ctx) },
	}}
	resp, err := client.Do(checked(http.NewRequest(method, "http://node"+path, nil)))
	if err != nil {
		return 0, err.Error()
	}
	defer resp.Body.Close()
	text, _ := io.ReadAll(resp.Body)
	return resp.StatusCode, string(text)
}

// TestReadyWithRangeLost: two of five nodes fail, and ranges with three replicas lose quorum. The other ranges
// still serve, so a load balancer has to keep the surviving nodes, even one that restarts meanwhile.
func TestReadyWithRangeLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ms := machines(t, 5)
		for _, m := range ms {
			m.cfg.Replicas, m.cfg.InitialSplits = 3, [][]byte{[]byte("g"), []byte("p")}
			m.listenInMemory()
		}
		startAll(ms)
		check := func(when string) {
			time.Sleep(15 * time.Second)
			for _, m := range ms[2:] {
				for key, serves := range map[string]bool{"a": false, "z": true} {
					if _, err := m.n.KV().Put(t.Context(), &pb.PutRequest{Key: []byte(key)}); (err == nil) != serves {
						t.Fatalf("%s, a put of %q on %s: %v", when, key, m.cfg.Name, err)
					}
				}
				for _, path := range []string{"/livez", "/readyz", "/health"} {
					if code, body := m.probe(path); code != http.StatusOK {
						t.Errorf("%s, %s on %s: %d %s", when, path, m.cfg.Name, code, body)
					}
				}
			}
		}
		ms[0].stop()
		ms[1].stop()
		check("without n1 and n2")
		ms[2].stop() // it has the last replica of the lost ranges
		ms[2].listenInMemory()
		ms[2].start()
		check("after a restart of n3")
	})
}

// A node joins to replace an unreachable one, and stops before it has registered. Its next start must still wait for the
// repair. Once it has been ready, it must not.
func TestJoinedNodeStopsBeforeRegistering(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGrowing(t, 3, 4, 0)
		startAll(g.ms[:3])
		g.ms[2].stop()
		time.Sleep(10 * time.Second)
		m := g.ms[3]
		m.cfg.InitialCluster, m.cfg.InitialClusterState, m.cfg.Join = nil, ClusterNew, []string{"10.0.0.1:2380"}
		m.n = checked(New(*m.cfg))
		restart := func() { m.stop(); m.listenInMemory(); m.start() }
		want := func(when string, want int) {
			time.Sleep(15 * time.Second)
			if code, body := m.probe("/readyz"); code != want {
				t.Errorf("%s: /readyz returns %d, want %d: %s", when, code, want, body)
			}
		}
		restart()
		want("without n3", http.StatusServiceUnavailable)
		g.ms[2].start()
		want("with n3", http.StatusOK)
		g.ms[2].stop()
		restart()
		want("at a later start without n3", http.StatusOK)
	})
}

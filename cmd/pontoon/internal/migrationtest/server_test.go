package migrate_test

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/cluster/migrate"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

// probe returns the status code of a GET on a new connection, as the kubelet sends it, or 0 if there is no response.
func probe(ctx context.Context, url string) int {
	req, _ := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	resp, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(req)
	if err != nil {
		return 0
	}
	_ = resp.Body.Close()
	return resp.StatusCode
}

// TestProbesDuringMigration runs `pontoon server` on a member that first waits for its peer, and then fetches the
// data from it. It has to be live throughout, ready only once it serves that data, and log each step.
func TestProbesDuringMigration(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	ms, want := machines(t, 3), history{stored: 600, logged: 1, valueBytes: 2000}
	ms, m, metrics := ms[:2], ms[0], ms[2].Client
	history{stored: want.stored, valueBytes: want.valueBytes}.write(t, m, ms)
	want.write(t, ms[1], ms)
	logFile := filepath.Join(t.TempDir(), "log")
	c, err := spawn(ctx, m, "server", "--name", m.Name, "--data-dir", m.Dir, "--log-outputs", logFile,
		"--listen-client-urls", m.Client, "--advertise-client-urls", m.Client, "--listen-metrics-urls", metrics,
		"--listen-peer-urls", m.PeerURLs[0], "--initial-advertise-peer-urls", m.PeerURLs[0],
		"--heartbeat-interval=25", "--election-timeout=250")
	check(t, err)
	defer c.kill()
	logged := func() string {
		text, _ := os.ReadFile(logFile)
		return string(text)
	}
	await := func(what string, done func() bool) {
		for ; !done(); time.Sleep(5 * time.Millisecond) {
			if ctx.Err() != nil {
				c.kill()
				t.Fatalf("timed out waiting for %s:\n%s%s", what, logged(), &c.log)
			}
		}
	}

	await("the warning about n2", func() bool { return strings.Contains(logged(), "n2 at "+ms[1].PeerURLs[0]) })
	for _, base := range []string{m.Client, metrics} {
		for path, code := range map[string]int{"/livez": 200, "/health?serializable=true": 200, "/readyz": 503, "/health": 503} {
			if got := probe(ctx, base+path); got != code {
				t.Fatalf("while the node waits, %s%s is %d, want %d", base, path, got, code)
			}
		}
	}

	var (
		failed []int
		wg     sync.WaitGroup
	)
	defer wg.Wait()
	defer cancel()
	wg.Go(func() {
		for ; ctx.Err() == nil && probe(ctx, metrics+"/readyz") != 200; time.Sleep(5 * time.Millisecond) {
			if code := probe(ctx, metrics+"/livez"); code != 200 {
				failed = append(failed, code)
			}
		}
		if !strings.Contains(logged(), "imported the data") {
			t.Errorf("/readyz passed, or timed out, before the import was complete:\n%s", logged())
		}
	})
	start(t, nil, ms[1])
	wg.Wait()
	// The probe that is in flight when the node takes the port over may lose its connection.
	if len(failed) > 0 && !slices.Equal(failed, []int{0}) {
		t.Errorf("liveness probes failed with %v", failed)
	}
	conn, err := grpc.NewClient(strings.TrimPrefix(m.Client, "http://"), grpc.WithTransportCredentials(insecure.NewCredentials()))
	check(t, err)
	defer conn.Close()
	var got *pb.RangeResponse
	await("a read", func() bool {
		got, err = pb.NewKVClient(conn).Range(ctx, allKeys())
		return err == nil
	})
	want.verify(t, m, got)

	rest := logged()
	for _, step := range []string{
		"scanning etcd's database", "waiting for the other etcd members", "fetching etcd's data from a peer",
		"sorting keys", "writing tables", "verifying tables", "imported the data",
	} {
		var found bool
		if _, rest, found = strings.Cut(rest, step); !found {
			t.Fatalf("the log lacks %q, or has it out of order:\n%s", step, logged())
		}
	}
}

// TestProgress: a step is logged when it starts, and then every five seconds.
func TestProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		core, logs := observer.New(zap.InfoLevel)
		report := migrate.Progress(zap.New(core))
		for done := range int64(12) {
			report("long", done, 20)
			time.Sleep(time.Second)
		}
		report("empty", 0, 0)
		report("underestimated", 3, 2)
		var got []string
		for _, e := range logs.All() {
			got = append(got, fmt.Sprint(e.ContextMap()["step"], " ", e.ContextMap()["percent"]))
		}
		if want := []string{"long 0", "long 25", "long 50", "empty 0", "underestimated 100"}; !slices.Equal(got, want) {
			t.Errorf("logged %q, want %q", got, want)
		}
	})
}

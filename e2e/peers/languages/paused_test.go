package languages

import (
	"context"
	"crypto/rand"
	"flag"
	"fmt"
	"net"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/pontoon-kv/pontoon/e2e/proc"
)

var (
	pontoonBin = flag.String("languages.pontoon", "", "a pontoon `file` for TestPausedWatchers (default: built from here)")
	etcdBin    = flag.String("languages.etcd", "", "an etcd `file` for TestPausedWatchers, instead of Pontoon")
)

// pause is longer than a node waits for a stream that it may end.
const pause = 15 * time.Second

// TestPausedWatchers: clients that stop reading for a while get all their events. These clients do not resume a watch
// correctly, so the node must not end their streams. Its memory is small enough that their responses have to wait.
func TestPausedWatchers(t *testing.T) {
	bin := *pontoonBin
	if bin == "" && *etcdBin == "" {
		var err error
		bin, err = proc.Build(t.TempDir())
		check(t, err)
	}
	start := func(t *testing.T, memoryLimit string) (endpoint string) {
		if *etcdBin != "" {
			return startServer(t, *etcdBin)
		}
		return startServer(t, bin, "--memory-limit", memoryLimit)
	}

	t.Run("node", func(t *testing.T) {
		const clients, events = 40, 20
		t.Parallel()
		needClient(t, "node", "-e", "require('etcd3')")
		endpoint := start(t, "512MiB")
		revisions := writeHistory(t, endpoint, clients, events)
		runClient(t, "node", "paused.js", endpoint, clients, events, revisions[0][0], pause.Seconds())
	})
	t.Run("python", func(t *testing.T) {
		const clients, events, valueBytes = 12, 16, 1_000_000
		t.Parallel()
		needClient(t, "/usr/bin/python3", "-c", "import etcd3")
		runClient(t, "/usr/bin/python3", "paused.py", start(t, "256MiB"), clients, events, valueBytes, pause.Seconds())
	})
	t.Run("jetcd model", func(t *testing.T) {
		const watchers, events = 200, 6
		t.Parallel()
		endpoint := start(t, "256MiB")
		revisions := writeHistory(t, endpoint, watchers, events)
		client := newJetcdModel(t, endpoint)
		ctx, cancel := context.WithTimeout(t.Context(), clientTimeout)
		defer cancel()
		var group sync.WaitGroup
		for i := range watchers {
			group.Go(func() {
				if err := client.watch(ctx, i, revisions[i]); err != nil {
					t.Errorf("watcher %d: %v", i, err)
				}
			})
		}
		group.Wait()
	})
}

func startServer(t *testing.T, bin string, flags ...string) (endpoint string) {
	c, err := proc.NewCluster(bin, t.TempDir(), 1, flags...)
	check(t, err)
	t.Cleanup(c.Stop)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	check(t, c.Start(ctx))
	return c.Nodes[0].Client
}

func dial(t *testing.T, endpoint string, options ...grpc.DialOption) *grpc.ClientConn {
	options = append(options, grpc.WithTransportCredentials(insecure.NewCredentials()))
	conn, err := grpc.NewClient(strings.TrimPrefix(endpoint, "http://"), options...)
	check(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// writeHistory puts values of 100 KB below the prefixes /0/, /1/ and so on. It returns the revisions of each prefix.
func writeHistory(t *testing.T, endpoint string, prefixes, eventsEach int) (revisions [][]int64) {
	kv := pb.NewKVClient(dial(t, endpoint))
	revisions = make([][]int64, prefixes)
	value := make([]byte, 100_000)
	for n := range eventsEach {
		for i := range prefixes {
			rand.Read(value)
			resp, err := kv.Put(t.Context(), &pb.PutRequest{Key: fmt.Appendf(nil, "/%d/%d", i, n), Value: value})
			check(t, err)
			revisions[i] = append(revisions[i], resp.Header.Revision)
		}
	}
	return revisions
}

const clientTimeout = 3 * time.Minute

func runClient(t *testing.T, program string, args ...any) {
	ctx, cancel := context.WithTimeout(t.Context(), clientTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, program)
	for _, arg := range args {
		cmd.Args = append(cmd.Args, fmt.Sprint(arg))
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// jetcdModel watches as jetcd 0.8.6 does, which Debian does not package. It has one stream per watcher, on one connection
// with windows of 1 MiB. Listeners run on the thread that reads the connection, and the first one blocks it.
type jetcdModel struct {
	client pb.WatchClient
	// blockedUntil is nil until the first event.
	blockedUntil atomic.Pointer[time.Time]
}

func newJetcdModel(t *testing.T, endpoint string) *jetcdModel {
	const window = 1 << 20
	m := &jetcdModel{}
	connect := func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", address)
		if err != nil {
			return nil, err
		}
		return blockableConn{conn, m}, nil
	}
	m.client = pb.NewWatchClient(dial(t, endpoint,
		grpc.WithContextDialer(connect), grpc.WithStaticStreamWindowSize(window), grpc.WithStaticConnWindowSize(window)))
	return m
}

type blockableConn struct {
	net.Conn
	model *jetcdModel
}

func (c blockableConn) Read(p []byte) (int, error) {
	if until := c.model.blockedUntil.Load(); until != nil {
		time.Sleep(time.Until(*until))
	}
	return c.Conn.Read(p)
}

// watch receives the events of a prefix, which have the given revisions. It resumes if its stream ends.
func (m *jetcdModel) watch(ctx context.Context, prefix int, missing []int64) error {
	position := missing[0]
	var lastErr error
	for len(missing) > 0 {
		if position > missing[0] {
			return fmt.Errorf("resumes at revision %d and skips %d, after: %w", position, missing[0], lastErr)
		}
		stream, err := m.open(ctx, prefix, position)
		if err != nil {
			return err
		}
		for len(missing) > 0 {
			var resp *pb.WatchResponse
			if resp, lastErr = stream.Recv(); lastErr != nil {
				break
			}
			if resp.Canceled {
				return fmt.Errorf("canceled: %v", resp)
			}
			if resp.Created {
				position = max(position, resp.Header.Revision)
			}
			for _, event := range resp.Events {
				m.blockOnce()
				if event.Kv.ModRevision != missing[0] {
					return fmt.Errorf("got revision %d, want %d", event.Kv.ModRevision, missing[0])
				}
				position, missing = event.Kv.ModRevision+1, missing[1:]
			}
		}
	}
	return nil
}

func (m *jetcdModel) open(ctx context.Context, prefix int, start int64) (pb.Watch_WatchClient, error) {
	stream, err := m.client.Watch(ctx, grpc.WaitForReady(true))
	if err != nil {
		return nil, err
	}
	create := &pb.WatchCreateRequest{
		Key: fmt.Appendf(nil, "/%d/", prefix), RangeEnd: fmt.Appendf(nil, "/%d0", prefix), StartRevision: start,
	}
	_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}) // Recv reports a failure
	return stream, nil
}

func (m *jetcdModel) blockOnce() {
	until := time.Now().Add(pause)
	m.blockedUntil.CompareAndSwap(nil, &until)
}

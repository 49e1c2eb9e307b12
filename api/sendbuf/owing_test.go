package sendbuf

import (
	"context"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"
)

// askOwed opens a stream that owes its client a value.
func askOwed(t *testing.T, client pb.WatchClient, bytes int64) pb.Watch_WatchClient {
	s, err := client.Watch(t.Context())
	if err == nil {
		create := &pb.WatchCreateRequest{WatchId: bytes, StartRevision: 1}
		err = s.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}})
	}
	if err != nil {
		t.Fatal(err)
	}
	time.Sleep(time.Second)
	return s
}

// A stream that owes a response outlasts a pause of almost five minutes, while status names its client. The other
// stream of its connection is ended, if the server can do that alone.
func TestOwingStreamOutlastsPause(t *testing.T) {
	onBothServers(t, func(t *testing.T, u *Tracker, grpcGo bool, dial func(int) pb.WatchClient) {
		client := dial(fastLink)
		other := ask(t, client, mib)
		owing := askOwed(t, client, mib)
		needWatchMemory(t, u)
		time.Sleep(OwingStalledAfter - 5*time.Second)
		if err := u.SparedWatch(); err == nil || !strings.Contains(err.Error(), "host") {
			t.Errorf("status has %v", err)
		}
		if _, err := owing.Recv(); err != nil {
			t.Errorf("the owed response: %v", err)
		}
		if _, err := other.Recv(); (err == nil) != grpcGo {
			t.Errorf("the other stream: %v", err)
		}
		time.Sleep(time.Second)
		if err := u.SparedWatch(); err != nil {
			t.Errorf("after the pause, status has %v", err)
		}
	})
}

// A frozen client does not keep its memory from other connections permanently. But it is not ended for its own streams.
func TestOwingStreamEndsOnlyForOtherConnection(t *testing.T) {
	onBothServers(t, func(t *testing.T, u *Tracker, _ bool, dial func(int) pb.WatchClient) {
		const half = 20 * mib // two exceed a user's share
		frozen := dial(fastLink)
		first := askOwed(t, frozen, half)
		askOwed(t, frozen, half)
		time.Sleep(2 * OwingStalledAfter)
		if waiting := u.budget.Waiting(budget.Watches); waiting != 1 {
			t.Fatalf("%d streams wait, want the second of the frozen client", waiting)
		}
		begun := time.Now()
		if _, err := askOwed(t, dial(fastLink), half).Recv(); err != nil {
			t.Fatal(err)
		}
		if took := time.Since(begun); took > OwingStalledAfter+time.Minute {
			t.Errorf("the other connection waited for %v", took)
		}
		if _, err := first.Recv(); err == nil {
			t.Error("the frozen stream was not ended")
		}
	})
}

// A paused stream is not ended because another user's watchers wait for their own share.
func TestPausedStreamOutlastsOthersWait(t *testing.T) {
	onBothServers(t, func(t *testing.T, u *Tracker, _ bool, dial func(int) pb.WatchClient) {
		paused := ask(t, dial(fastLink), mib)
		time.Sleep(time.Second)
		for range 40 {
			r := u.budget.NewResponse(budget.Party{User: "busy"}, &budget.Handoff{}, false)
			if !r.Add(budget.Footprint{Private: mib}) {
				go r.Reserve(t.Context(), mib, time.Now())
			}
		}
		time.Sleep(2 * OwingStalledAfter)
		if _, err := paused.Recv(); err != nil || u.budget.Waiting(budget.Watches) == 0 {
			t.Errorf("beside %d waiting watchers: %v", u.budget.Waiting(budget.Watches), err)
		}
	})
}

// frozenConn stops reading when a channel is closed, like the connection of a suspended process.
type frozenConn struct {
	net.Conn
	frozen, closed <-chan struct{}
}

func (c frozenConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	select {
	case <-c.frozen:
		<-c.closed
	default:
	}
	return n, err
}

// Suspended clients that owe replays take their user's whole share, but none of the memory by which a client passes them.
func TestRunningClientPassesSuspendedOnes(t *testing.T) {
	withRelief(t, func(t *testing.T, u *Tracker) {
		server, l := newStreamServer(u, false), bufconn.Listen(8<<10)
		pb.RegisterWatchServer(server, &valueSource{memory: u.budget})
		go func() { _ = server.Serve(l) }()
		t.Cleanup(func() {
			server.Stop()
			time.Sleep(time.Minute) // for the paced reads
		})
		for range 30 {
			frozen := make(chan struct{})
			conn, err := grpc.NewClient("passthrough:///node", grpc.WithTransportCredentials(insecure.NewCredentials()),
				grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
					conn, err := l.DialContext(ctx)
					return frozenConn{conn, frozen, t.Context().Done()}, err
				}))
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { _ = conn.Close() })
			s := askOwed(t, pb.NewWatchClient(conn), 1)
			close(frozen)
			create := &pb.WatchCreateRequest{WatchId: 2 * mib, StartRevision: 1}
			if err := s.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(time.Second)
		begun, waiting := time.Now(), u.budget.Waiting(budget.Watches)
		_, err := askOwed(t, dialPaced(t, l, fastLink), 2*mib).Recv()
		if took := time.Since(begun); err != nil || took > 2*time.Second || waiting == 0 {
			t.Errorf("beside %d waiting streams, the response took %v: %v", waiting, took, err)
		}
	})
}

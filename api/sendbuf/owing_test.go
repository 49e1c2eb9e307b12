package sendbuf

import (
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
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
				go r.Reserve(t.Context(), mib)
			}
		}
		time.Sleep(2 * OwingStalledAfter)
		if _, err := paused.Recv(); err != nil || u.budget.Waiting(budget.Watches) == 0 {
			t.Errorf("beside %d waiting watchers: %v", u.budget.Waiting(budget.Watches), err)
		}
	})
}

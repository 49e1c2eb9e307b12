package kvdiff

import (
	"context"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
)

// watchSide is the client's side of a Watch call in the process, and what came so far.
type watchSide struct {
	grpc.ServerStream
	ctx    context.Context
	cancel context.CancelFunc
	reqs   chan *pb.WatchRequest
	ended  chan error
	news   chan struct{} // something came

	mu       sync.Mutex
	controls []*pb.WatchResponse           // guarded by mu: all without events, in order
	events   map[int64][]*pb.WatchResponse // guarded by mu: by watcher, since its id was given out last
	counts   map[int64]int                 // guarded by mu: events in those

	// follows is set for Pontoon, which notifies progress_notify watchers after a progress request. Those notifications
	// are checked, but are not among the controls. Set it before the first request.
	follows   bool
	requested bool              // guarded by mu: progress was requested
	followed  map[int64]int64   // guarded by mu: the revision of each watcher's last such notification
	invalid   *pb.WatchResponse // guarded by mu: events that progress has overtaken
}

// openWatch begins a Watch call.
func openWatch(t *testing.T, srv pb.WatchServer) *watchSide {
	s := &watchSide{
		reqs: make(chan *pb.WatchRequest, 16), ended: make(chan error, 1), news: make(chan struct{}, 1),
		events: map[int64][]*pb.WatchResponse{}, counts: map[int64]int{}, followed: map[int64]int64{},
	}
	s.ctx, s.cancel = context.WithCancel(t.Context())
	go func() { s.ended <- srv.Watch(s) }()
	return s
}

func (s *watchSide) Context() context.Context { return s.ctx }

func (s *watchSide) Recv() (*pb.WatchRequest, error) {
	select {
	case r := <-s.reqs:
		s.mu.Lock()
		defer s.mu.Unlock()
		s.requested = s.requested || r.GetProgressRequest() != nil
		return r, nil
	case <-s.ctx.Done():
		return nil, s.ctx.Err()
	}
}

// Send takes a response. Of its header only the revision is kept.
func (s *watchSide) Send(r *pb.WatchResponse) error {
	r = proto.CloneOf(r)
	r.Header.ClusterId, r.Header.MemberId, r.Header.RaftTerm = 0, 0, 0
	s.mu.Lock()
	switch {
	case len(r.Events) > 0:
		if r.Events[0].Kv.ModRevision <= s.followed[r.WatchId] {
			s.invalid = r
		}
		s.events[r.WatchId] = append(s.events[r.WatchId], r)
		s.counts[r.WatchId] += len(r.Events)
	case s.follows && s.requested && r.WatchId != -1 && !r.Created && !r.Canceled:
		s.followed[r.WatchId] = r.Header.Revision
	default:
		if r.Created && !r.Canceled {
			delete(s.followed, r.WatchId)
			s.events[r.WatchId], s.counts[r.WatchId] = nil, 0
		}
		s.controls = append(s.controls, r)
	}
	s.mu.Unlock()
	select {
	case s.news <- struct{}{}:
	default:
	}
	return nil
}

// await waits until a condition on what came holds. Only one goroutine may wait.
func (s *watchSide) await(t *testing.T, what string, done func() bool) {
	t.Helper()
	s.awaitWithin(t, patience, what, done)
}

func (s *watchSide) awaitWithin(t *testing.T, patience time.Duration, what string, done func() bool) {
	t.Helper()
	late := time.NewTimer(patience)
	defer late.Stop()
	for {
		s.mu.Lock()
		ok := done()
		s.mu.Unlock()
		if ok {
			return
		}
		select {
		case <-s.news:
		case <-late.C:
			s.mu.Lock()
			defer s.mu.Unlock()
			t.Fatalf("%s: not after %v; the last of %d answers: %v; events by watcher: %v", what, patience, len(s.controls),
				s.controls[max(0, len(s.controls)-2):], s.counts)
		}
	}
}

// hears reports whether there are so many responses without events soon.
func (s *watchSide) hears(n int, soon time.Duration) bool {
	for late := time.Now().Add(soon); len(s.controlled()) < n; time.Sleep(time.Millisecond) {
		if time.Now().After(late) {
			return false
		}
	}
	return true
}

// controlled returns all responses without events.
func (s *watchSide) controlled() []*pb.WatchResponse {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.controls
}

// since returns a watcher's responses from the n-th on.
func (s *watchSide) since(id int64, n int) []*pb.WatchResponse {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.events[id][n:]
}

func (s *watchSide) count(id int64) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.counts[id]
}

// newest is the revision of a response's last event.
func newest(r *pb.WatchResponse) int64 { return r.Events[len(r.Events)-1].Kv.ModRevision }

func flatten(list []*pb.WatchResponse) (out []*mvccpb.Event) {
	for _, r := range list {
		out = append(out, r.Events...)
	}
	return out
}

// joined takes fragments together.
func joined(list []*pb.WatchResponse) (out []*pb.WatchResponse) {
	for i, r := range list {
		if i > 0 && list[i-1].Fragment {
			last := proto.CloneOf(out[len(out)-1])
			last.Events, last.Fragment = append(last.Events, r.Events...), r.Fragment
			out[len(out)-1] = last
			continue
		}
		out = append(out, r)
	}
	return out
}

// withoutPrevious returns responses without what etcd may have told a watcher that did not ask for it.
func withoutPrevious(list []*pb.WatchResponse) (out []*pb.WatchResponse) {
	for _, r := range list {
		r = proto.CloneOf(r)
		for _, ev := range r.Events {
			ev.PrevKv = nil
		}
		out = append(out, r)
	}
	return out
}

// checkFollowed fails if a watcher was notified that did not ask for it, or was then sent an older event.
func (s *watchSide) checkFollowed(t *testing.T, id int64, req *pb.WatchCreateRequest) {
	t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.invalid != nil {
		t.Fatalf("progress has overtaken %v", s.invalid)
	}
	if s.followed[id] > 0 && !req.ProgressNotify {
		t.Fatalf("watcher %d got progress at %d without progress_notify", id, s.followed[id])
	}
}

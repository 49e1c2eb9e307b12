package adopt

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// progressInterval spaces progress requests, which etcd ignores while a watcher catches up.
	progressInterval = 25 * time.Millisecond
	// stallTimeout is how long a watch may make no progress before it is reopened, usually on another member.
	stallTimeout = 5 * time.Second
)

// feed reads the changes of a store in whole revisions.
type feed struct {
	store    *store
	confirms bool            // next waits for a new response, which shows that the watch is unbroken
	revision int64           // all events up to it were returned
	received int64           // all events up to it were returned, or are in the buffer
	buffer   []*mvccpb.Event // in revision order
	bytes    int64           // of the buffer
	watch    *watch          // nil until one is needed
}

// reset makes the feed continue after a revision.
func (f *feed) reset(revision int64) {
	f.close()
	*f = feed{store: f.store, confirms: f.confirms, revision: revision, received: revision}
}

func (f *feed) close() {
	if f.watch != nil {
		f.watch.cancel()
		for range f.watch.responses {
		}
		f.watch = nil
	}
}

// next advances f.revision toward the target, and returns the events in between: about a page at most. After an
// error, the next call opens another watch.
func (f *feed) next(ctx context.Context, target int64) ([]*mvccpb.Event, error) {
	if err := f.fill(ctx, target); err != nil {
		f.close()
		return nil, f.store.conn.blame(err)
	}
	f.revision = min(f.received, target)
	n := 0
	for ; n < len(f.buffer) && f.buffer[n].Kv.ModRevision <= f.revision; n++ {
		f.bytes -= size(f.buffer[n].Kv)
	}
	events := f.buffer[:n]
	f.buffer = f.buffer[n:]
	return events, nil
}

func (f *feed) fill(ctx context.Context, target int64) error {
	if f.watch == nil {
		// Starting one revision early avoids two flaws of etcd: it sends no progress to a watcher of a future revision,
		// and some releases omit the deletions at the revision of a compaction.
		f.watch = startWatch(ctx, f.store, f.received)
	}
	ask := time.NewTimer(0)
	defer ask.Stop()
	var fragments []*mvccpb.Event
	needed := 0 // responses
	if f.confirms {
		needed = len(f.watch.responses) + 1
	}
	for advanced := time.Now(); fragments != nil || f.bytes < pageBytes && (f.received < target || needed > 0); {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-ask.C:
			if time.Since(advanced) > stallTimeout {
				return status.Errorf(codes.Unavailable, "the watch is stuck at revision %d of %d", f.received, target)
			}
			f.watch.requestProgress()
			ask.Reset(progressInterval)
		case resp, ok := <-f.watch.responses:
			switch needed--; {
			case !ok:
				return f.watch.err
			case resp.CompactRevision != 0 && !isEviction(resp):
				return rpctypes.ErrGRPCCompacted
			case resp.Canceled && strings.Contains(resp.CancelReason, "permission denied"):
				return rpctypes.ErrGRPCPermissionDenied
			case resp.Canceled:
				return status.Errorf(codes.Unavailable, "the watch was canceled: %s", resp.CancelReason)
			case len(resp.Events) > 0:
				if fragments, advanced = append(fragments, resp.Events...), time.Now(); !resp.Fragment {
					f.add(fragments)
					fragments = nil
				}
			case !resp.Created && fragments == nil:
				f.received = max(f.received, resp.Header.GetRevision())
			}
		}
	}
	return nil
}

func (f *feed) add(events []*mvccpb.Event) {
	for _, e := range events {
		if e.Kv.ModRevision > f.received {
			e.Kv.Key = e.Kv.Key[len(f.store.prefix):]
			f.buffer, f.bytes = append(f.buffer, e), f.bytes+size(e.Kv)
		}
	}
	f.received = max(f.received, events[len(events)-1].Kv.ModRevision)
}

// watch is a stream with one watcher. Its goroutines do all calls that can block, and end before responses is closed.
type watch struct {
	cancel    context.CancelFunc
	requests  chan *pb.WatchRequest
	responses chan *pb.WatchResponse
	err       error // set before responses is closed
}

func startWatch(ctx context.Context, s *store, revision int64) *watch {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	w := &watch{cancel: cancel, requests: make(chan *pb.WatchRequest, 1), responses: make(chan *pb.WatchResponse, 16)}
	create := &pb.WatchCreateRequest{StartRevision: revision, Fragment: true}
	create.Key, create.RangeEnd = s.bounds(gate.Span{})
	w.requests <- &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}
	go func() {
		defer close(w.responses)
		w.err = status.Error(codes.Unavailable, fmt.Sprint("the watch ended: ", status.Convert(w.run(ctx, s)).Message()))
	}()
	return w
}

func (w *watch) run(ctx context.Context, s *store) error {
	stream, err := pb.NewWatchClient(s.conn).Watch(ctx, responseLimit)
	if err != nil {
		return err
	}
	ended := make(chan error)
	go func() {
		resp, err := stream.Recv()
		for ; err == nil; resp, err = stream.Recv() {
			w.responses <- resp
		}
		ended <- err
	}()
	for {
		select {
		case req := <-w.requests:
			_ = stream.Send(req) // Recv returns the cause
		case err := <-ended:
			return err
		}
	}
}

func (w *watch) requestProgress() {
	select {
	case w.requests <- &pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}:
	default:
	}
}

// isEviction reports whether Pontoon has canceled a watcher for lack of memory. It reports that as a compaction, but the
// history is still there.
func isEviction(resp *pb.WatchResponse) bool {
	return strings.Contains(resp.CancelReason, "no memory for more watchers")
}

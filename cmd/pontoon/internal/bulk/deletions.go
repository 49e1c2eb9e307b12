package bulk

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// ErrNoHistory stops a write that would create keys without knowing which of them others have deleted.
var ErrNoHistory = errors.New("the history since the command's first start is compacted, so it may create keys that " +
	"other clients have deleted: pass --force to accept that")

// progressInterval is how often the watch asks how far it has come. That lets it reconnect after a compaction.
const progressInterval = 50 * time.Millisecond

// deletions watches which keys of a span are deleted after a base revision.
type deletions struct {
	client Client
	span   Span
	force  bool      // continue after a gap in the history
	keys   *keyTable // the first deletion of each key

	next     int64        // where the next stream starts; only the watching goroutine uses it
	position atomic.Int64 // keys has all deletions up to this revision
	gapEnd   atomic.Int64 // except, with force, for some before this one

	cancel context.CancelFunc
	ended  chan struct{}
	err    error // set before ended is closed
}

// watchDeletions starts a watch, which must be closed.
func watchDeletions(ctx context.Context, client Client, opt Options) (*deletions, error) {
	keys, err := newKeyTable()
	if err != nil {
		return nil, err
	}
	d := &deletions{client: client, span: opt.Span, force: opt.Force, keys: keys, next: opt.Base + 1, ended: make(chan struct{})}
	ctx, d.cancel = context.WithCancel(ctx)
	go func() {
		defer close(d.ended)
		d.err = d.run(ctx)
	}()
	return d, nil
}

// close may be called repeatedly.
func (d *deletions) close() {
	d.cancel()
	<-d.ended
	d.keys.close()
}

// UnseenBefore returns the revision before which Options.Force has let deletions go unseen, or 0 if that affects no change.
func (c *Changes) UnseenBefore() int64 {
	if c.Create == 0 {
		return 0
	}
	return c.deletions.gapEnd.Load()
}

// of returns the revision at which a key was first deleted, or 0 if the watch has not seen that.
func (d *deletions) of(key []byte) (int64, error) {
	select {
	case <-d.ended:
		return 0, d.err
	default:
		return d.keys.find(key)
	}
}

// catchUp returns once the watch has seen all deletions that preceded the call.
func (d *deletions) catchUp(ctx context.Context) error {
	const (
		pollInterval = 5 * time.Millisecond
		waitMax      = 10 * time.Minute // a long replay shows no progress
	)
	current, err := withRetries(ctx, func() (int64, error) { return CurrentRevision(ctx, d.client.KV, d.span) })
	if err != nil {
		return err
	}
	for began := time.Now(); d.position.Load() < current; clock.Sleep(ctx, pollInterval) {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-d.ended:
			return d.err
		default:
		}
		if time.Since(began) > waitMax {
			return fmt.Errorf("the watch for deletions has not caught up within %v: see pontoon cluster status", waitMax)
		}
	}
	return nil
}

// run reopens the stream until that fails for good.
func (d *deletions) run(ctx context.Context) error {
	var r retrier
	for {
		responses, err := d.stream(ctx)
		if wasHealthy := responses > 1; wasHealthy {
			r = retrier{}
		}
		if err := r.wait(ctx, err); err != nil {
			return err
		}
	}
}

// stream follows one stream until it fails, and returns how many responses it has handled.
func (d *deletions) stream(ctx context.Context) (responses int, _ error) {
	var sender sync.WaitGroup
	defer sender.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := d.client.Watch.Watch(ctx)
	if err != nil {
		return 0, err
	}
	create := &pb.WatchCreateRequest{
		Key: d.span.Start, RangeEnd: d.span.End, StartRevision: d.next, Fragment: true,
		Filters: []pb.WatchCreateRequest_FilterType{pb.WatchCreateRequest_NOPUT},
	}
	sender.Go(func() { // if a Send fails, Recv returns the cause
		req := &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}
		for stream.Send(req) == nil && clock.Sleep(ctx, progressInterval) {
			req = &pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}
		}
	})
	for ; ; responses++ {
		resp, err := stream.Recv()
		if _, isStatus := status.FromError(err); !isStatus {
			err = status.Error(codes.Unavailable, err.Error()) // such as the end of the stream
		}
		if err != nil {
			return responses, err
		}
		if err := d.handle(resp); err != nil {
			return responses, err
		}
	}
}

func (d *deletions) handle(resp *pb.WatchResponse) error {
	if resp.Canceled || resp.CompactRevision != 0 {
		return d.cancellation(resp)
	}
	for _, ev := range resp.Events {
		if err := d.keys.add(ev.Kv.Key, ev.Kv.ModRevision); err != nil {
			return err
		}
	}
	switch {
	case resp.Created, resp.Fragment:
	case len(resp.Events) > 0:
		d.next = resp.Events[len(resp.Events)-1].Kv.ModRevision + 1
	default:
		d.next = max(d.next, resp.Header.GetRevision()+1)
	}
	d.position.Store(d.next - 1)
	return nil
}

// cancellation returns the error for a watcher that the server has canceled. It is transient if another may succeed.
func (d *deletions) cancellation(resp *pb.WatchResponse) error {
	because := func(err error) bool { return strings.Contains(resp.CancelReason, messageOf(err)) }
	code := codes.FailedPrecondition
	switch {
	case resp.CompactRevision != 0 && !d.force:
		return ErrNoHistory
	case resp.CompactRevision != 0:
		d.next = max(d.next, resp.CompactRevision)
		d.gapEnd.Store(d.next)
		code = codes.Unavailable
	case because(rpctypes.ErrGRPCPermissionDenied):
		return rpctypes.ErrGRPCPermissionDenied
	case because(rpctypes.ErrGRPCRequestTooManyRequests):
		return rpctypes.ErrGRPCRequestTooManyRequests
	case because(rpctypes.ErrGRPCInvalidAuthToken), because(rpctypes.ErrGRPCAuthOldRevision):
		code = codes.Unavailable
	}
	return status.Errorf(code, "failed to watch for deletions: %s", resp.CancelReason)
}

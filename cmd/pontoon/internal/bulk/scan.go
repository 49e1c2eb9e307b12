package bulk

import (
	"bytes"
	"context"
	"errors"
	"io"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// Span is a range of keys, as in etcd's requests: an End of "\x00" means no upper bound.
type Span struct{ Start, End []byte }

// Prefix returns the span of all keys with a prefix.
func Prefix(prefix []byte) Span {
	if len(prefix) == 0 {
		return Span{Start: []byte{0}, End: []byte{0}}
	}
	return Span{Start: prefix, End: tenancy.End(prefix)}
}

// Skips reports whether a key is one of the cluster's own records. They are copied or changed only if the span has
// nothing else, because a copy would describe another cluster, and a change would orphan an adoption.
func (s Span) Skips(key []byte) bool {
	records := []byte(gate.StatePrefix)
	return bytes.HasPrefix(key, records) && !bytes.HasPrefix(s.Start, records)
}

// CurrentRevision returns the cluster's revision. It needs only the permission to read the span. Commands begin with it,
// so it reports an unreachable cluster instead of waiting for one.
func CurrentRevision(ctx context.Context, kv pb.KVClient, span Span) (int64, error) {
	var r retrier
	for {
		resp, err := kv.Range(ctx, &pb.RangeRequest{Key: span.Start, CountOnly: true})
		if !isThrottled(err) {
			return resp.GetHeader().GetRevision(), err
		}
		if err := r.wait(ctx, err); err != nil {
			return 0, err
		}
	}
}

// Scan is a read of a span in key order. It survives failovers, by reopening its stream after the last key.
type Scan struct {
	Span
	// Revision is the revision to read. The scan fails if that is compacted before it ends. With 0, each key is
	// at least as recent as the start of the scan, but different keys may be from different revisions.
	Revision int64
	KeysOnly bool
}

// Each calls fn for each key, and stops at its first error.
func (s Scan) Each(ctx context.Context, kv pb.KVClient, fn func(*mvccpb.KeyValue) error) error {
	c := s.open(ctx, kv)
	defer c.closeStream()
	for {
		next, err := c.peek()
		if next == nil {
			return err
		}
		if err := fn(next); err != nil {
			return err
		}
		c.advance()
	}
}

func (s Scan) open(ctx context.Context, kv pb.KVClient) *cursor {
	return &cursor{ctx: ctx, kv: kv, rest: s}
}

// cursor is a position in a Scan. Its owner must call closeStream.
type cursor struct {
	ctx   context.Context
	kv    pb.KVClient
	rest  Scan // what has not been received yet
	chunk []*mvccpb.KeyValue
	ended bool

	stream pb.KV_RangeStreamClient // nil: none is open
	cancel context.CancelFunc
}

// peek returns the current key. It returns nil after the last one, or with an error.
func (c *cursor) peek() (*mvccpb.KeyValue, error) {
	for len(c.chunk) == 0 {
		if c.ended {
			return nil, nil
		}
		if err := c.fill(); err != nil {
			return nil, err
		}
	}
	return c.chunk[0], nil
}

// advance moves past the key that peek has returned.
func (c *cursor) advance() { c.chunk = c.chunk[1:] }

// skipBytesMax is how much seek reads and discards before it opens a new stream instead. That costs about as much,
// because etcd's client logs in again for each stream.
const skipBytesMax = 8 << 20

// seek advances to the first key that is not less than the given one, which must be in the span.
func (c *cursor) seek(key []byte) error {
	skipped := 0
	for {
		for len(c.chunk) > 0 && bytes.Compare(c.chunk[0].Key, key) < 0 {
			skipped += len(c.chunk[0].Key) + len(c.chunk[0].Value)
			c.advance()
		}
		if len(c.chunk) > 0 || c.ended {
			return nil
		}
		if skipped > skipBytesMax {
			c.closeStream()
		}
		if c.stream == nil && bytes.Compare(c.rest.Start, key) < 0 {
			c.rest.Start = bytes.Clone(key)
		}
		if err := c.fill(); err != nil {
			return err
		}
	}
}

// fill receives the next chunk, which may be empty.
func (c *cursor) fill() error {
	var r retrier
	for {
		wasOpen := c.stream != nil
		err := c.receive()
		if err == nil {
			return nil
		}
		c.closeStream()
		if wasOpen {
			// Streams end for many reasons: an expired token, a slow reader, a compaction. If the reason is
			// permanent, the next stream fails before its first chunk.
			continue
		}
		if c.rest.Revision == 0 && is(err, rpctypes.ErrGRPCCompacted) {
			err = rpctypes.ErrGRPCTimeout // the next stream reads a newer revision
		}
		if err := r.wait(c.ctx, err); err != nil {
			return err
		}
	}
}

// receive is one attempt of fill. It opens a stream if necessary.
func (c *cursor) receive() (err error) {
	c.chunk = nil // frees the last one
	ctx := c.ctx
	if c.stream == nil {
		ctx, c.cancel = context.WithCancel(ctx)
	}
	// A stream has no deadline, so a frozen node would block it forever.
	stalled := time.AfterFunc(outageMax, c.cancel)
	defer stalled.Stop()
	if c.stream == nil {
		req := &pb.RangeRequest{Key: c.rest.Start, RangeEnd: c.rest.End, Revision: c.rest.Revision, KeysOnly: c.rest.KeysOnly}
		if c.stream, err = c.kv.RangeStream(ctx, req); err != nil {
			return err
		}
	}
	resp, err := c.stream.Recv()
	if errors.Is(err, io.EOF) {
		c.ended = true
		return nil
	}
	if err != nil {
		return err
	}
	c.chunk = resp.GetRangeResponse().GetKvs()
	if len(c.chunk) > 0 {
		c.rest.Start = ids.Next(c.chunk[len(c.chunk)-1].Key)
	}
	return nil
}

func (c *cursor) closeStream() {
	if c.cancel != nil {
		c.cancel()
	}
	c.stream, c.cancel = nil, nil
}

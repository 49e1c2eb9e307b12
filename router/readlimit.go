package router

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// ReadSome is Read with a memory limit of about most bytes. If the result is larger, it stops early and returns a nil
// response, and each is the average size of the key-value pairs that it read.
func (c *Client) ReadSome(
	ctx context.Context, req *pb.RangeRequest, most int,
) (resp *pb.RangeResponse, each int, err error) {
	resp, l, err := c.read(ctx, req, readLimit{most: most, probe: true})
	if resp != nil {
		return resp, 0, nil
	}
	return nil, l.have / max(l.keys, 1), err
}

// ReadWithin is ReadSome for a large result, which may take several messages from other nodes. bytes is how much was
// read, which exceeds the response's size if keys are sorted before the request's limit is applied.
func (c *Client) ReadWithin(
	ctx context.Context, req *pb.RangeRequest, most int,
) (resp *pb.RangeResponse, bytes int, err error) {
	return c.ReadGrowing(ctx, req, most, nil)
}

// ReadGrowing is ReadWithin, but continues beyond most while grow reports that the caller has the memory for so many bytes.
func (c *Client) ReadGrowing(
	ctx context.Context, req *pb.RangeRequest, most int, grow func(bytes int) bool,
) (resp *pb.RangeResponse, bytes int, err error) {
	resp, l, err := c.read(ctx, req, readLimit{most: most, grow: grow})
	return resp, l.have, err
}

// ReadPieces is Read for a large result. It passes the keys to take in chunks of about the given size, all at one
// revision. The response has everything but the keys.
func (c *Client) ReadPieces(
	ctx context.Context, req *pb.RangeRequest, bytes int, take func([]*mvccpb.KeyValue) error,
) (resp *pb.RangeResponse, err error) {
	t := timing{start: time.Now()}
	defer func() { c.requests.finish(ctx, &t, req, err) }()
	err = c.stream(ctx, req, bytes, &t, func(chunk *pb.RangeResponse) error {
		resp = &pb.RangeResponse{Header: chunk.Header, Count: chunk.Count, More: chunk.More}
		begun := time.Now()
		err := take(chunk.Kvs)
		t.encode += time.Since(begun)
		return err
	})
	if err != nil {
		return nil, err
	}
	return resp, nil
}

// readLimit limits the bytes that a read holds in memory. The zero value means no limit.
type readLimit struct {
	most, have int
	keys       int
	exceeded   bool // the result is larger than most, so reading has stopped
	// probe means that most is smaller than one peer message, so other nodes should stop at the limit too.
	probe bool
	grow  func(bytes int) bool // see ReadGrowing
}

// remoteBytes returns the size at which other nodes may stop reading and counting, or 0 for no limit.
func (l *readLimit) remoteBytes() int {
	if l.probe {
		return l.most
	}
	return 0
}

// room returns how much a node may read in the next round, up to bytes.
func (l *readLimit) room(bytes int) int {
	if l.most > 0 {
		bytes = min(bytes, max(l.most, l.have))
	}
	return max(bytes, 1)
}

func sizeOf(kvs []*mvccpb.KeyValue) (bytes int) {
	for _, kv := range kvs {
		bytes += eval.KVSize(kv)
	}
	return bytes
}

func (l *readLimit) reset() { l.have, l.keys = 0, 0 }

func (l *readLimit) add(kvs []*mvccpb.KeyValue) { l.have, l.keys = l.have+sizeOf(kvs), l.keys+len(kvs) }

// check reports whether the read may keep what was added.
func (l *readLimit) check() bool {
	switch {
	case l.exceeded || l.have <= l.most:
	case l.grow != nil:
		l.exceeded = !l.grow(l.have)
	default:
		l.exceeded = l.most > 0
	}
	return !l.exceeded
}

package rangeclient

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/internal/peer/replicas"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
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
	resp, l, err := c.read(ctx, req, readLimit{most: most})
	return resp, l.have, err
}

// ReadPieces is Read for a large result. It passes the keys to take in chunks of about the given size, all at one
// revision. The response has everything but the keys.
func (c *Client) ReadPieces(
	ctx context.Context, req *pb.RangeRequest, bytes int, take func([]*mvccpb.KeyValue) error,
) (resp *pb.RangeResponse, err error) {
	t := timing{start: time.Now()}
	defer func() { c.requests.finish(ctx, &t, req, err) }()
	err = c.stream(ctx, req, bytes, func(chunk *pb.RangeResponse) error {
		resp = &pb.RangeResponse{Header: chunk.Header, Count: chunk.Count, More: chunk.More}
		return take(chunk.Kvs)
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
}

// setLimit limits the read, unless l.most is 0.
func (rd *reader) setLimit(l readLimit) {
	if rd.limit = l; l.most > 0 {
		rd.q.Bytes, rd.q.Partial = l.most, true
	}
}

// remoteBytes returns the size at which other nodes may stop reading and counting, or 0 for no limit.
func (l *readLimit) remoteBytes() int {
	if l.probe {
		return l.most
	}
	return 0
}

// ahead returns how many of n parts may be requested from other nodes at a time.
func (l *readLimit) ahead(n int) int {
	if l.most == 0 || l.probe {
		return n
	}
	return max(2, l.most/readAnswerBytes.Get())
}

func sizeOf(kvs []*mvccpb.KeyValue) (bytes int) {
	for _, kv := range kvs {
		bytes += eval.KVSize(kv)
	}
	return bytes
}

// add counts the keys of a part. It returns true if the limit is exceeded.
func (l *readLimit) add(kvs []*mvccpb.KeyValue) bool {
	if l.most == 0 {
		return false
	}
	l.have, l.keys = l.have+sizeOf(kvs), l.keys+len(kvs)
	l.exceeded = l.exceeded || l.have > l.most
	return l.exceeded
}

// selectTop merges the keys of a part into the next one, and drops those that the sort and the limit rule out.
func (rd *reader) selectTop(part, next *eval.Part) {
	part.KVs, next.KVs = nil, rd.q.Top.Select(append(part.KVs, next.KVs...))
	rd.limit.have, rd.limit.keys = 0, 0
	rd.limit.add(next.KVs)
}

// readRest fetches from another node the keys that did not fit into its first response, at the same revision. It
// stops once the read's limit is exceeded.
func (rd *reader) readRest(
	ctx *deadlineContext, r *Route, from replicas.Choice, req *pb.RangeRequest, span ids.Span, at ids.Revision,
	resp *pb.RangeResponse,
) error {
	l, keysMax := &rd.limit, eval.PlanRange(req).Limit
	// If each response holds only one large key, the other node always reports more, even beyond the request's limit.
	for last := resp.Kvs; resp.More && (keysMax == 0 || int64(len(resp.Kvs)) < keysMax); {
		if l.most > 0 && (l.probe || l.have+sizeOf(resp.Kvs) > l.most) {
			l.exceeded = true
			return nil
		}
		next := proto.CloneOf(req)
		if keysMax > 0 {
			next.Limit = max(1, req.Limit-int64(len(resp.Kvs)))
		}
		span.Start = ids.Next(ids.UserKey(last[len(last)-1].Key))
		more, err := rd.client.readThere(ctx, r, from, next, callPart{at: at, span: span, skipCount: true})
		if err != nil {
			return err
		}
		resp.Kvs, resp.More, last = rd.q.Top.Select(append(resp.Kvs, more.Kvs...)), more.More, more.Kvs
	}
	return nil
}

package rangeclient

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
)

// Package txn finds ReadSome and ReadWithin by a type assertion, so their signatures must match its boundedReads.

// ReadSome is Read for a caller that has memory for an answer of about most bytes. If the answer is larger,
// the response is nil, and little more than that was in memory. each is then the average size of its keys
// with their values.
func (c *Client) ReadSome(
	ctx context.Context, req *pb.RangeRequest, most int,
) (resp *pb.RangeResponse, each int, err error) {
	resp, s, err := c.read(ctx, req, some{most: most, probe: true})
	if resp != nil {
		return resp, 0, nil
	}
	return nil, s.have / max(s.keys, 1), err
}

// ReadWithin is ReadSome for a large answer, which may take several messages from other nodes. bytes is how
// much was read: before a limit is applied to sorted keys, that is more than the response has.
func (c *Client) ReadWithin(
	ctx context.Context, req *pb.RangeRequest, most int,
) (resp *pb.RangeResponse, bytes int, err error) {
	resp, s, err := c.read(ctx, req, some{most: most})
	return resp, s.have, err
}

// ReadPieces is Read for a large answer. It passes the keys to take in pieces of about some bytes, all at one
// revision. The response has everything but the keys.
func (c *Client) ReadPieces(
	ctx context.Context, req *pb.RangeRequest, bytes int, take func([]*mvccpb.KeyValue) error,
) (resp *pb.RangeResponse, err error) {
	t := timing{start: time.Now()}
	defer func() { c.finish(ctx, &t, req, err) }()
	err = c.stream(ctx, req, bytes, func(chunk *pb.RangeResponse) error {
		resp = &pb.RangeResponse{Header: chunk.Header, Count: chunk.Count, More: chunk.More}
		return take(chunk.Kvs)
	})
	if err != nil {
		return nil, err
	}
	return resp, nil
}

// some bounds what a read has in memory. The zero value does not.
type some struct {
	most, have int
	keys       int
	exceeded   bool // the answer is larger, so no more of it is read
	// probe says that most is less than a message between nodes holds. Other nodes then stop there, too.
	probe bool
}

// readSome bounds the read, unless s.most is 0.
func (rd *reader) readSome(s some) {
	if rd.some = s; s.most > 0 {
		rd.q.Bytes, rd.q.Partial = s.most, true
	}
}

// remoteBytes returns where other nodes may stop reading and counting; 0: nowhere.
func (s *some) remoteBytes() int {
	if s.probe {
		return s.most
	}
	return 0
}

// ahead returns how many of n parts may be requested from other nodes at a time.
func (s *some) ahead(n int) int {
	if s.most == 0 || s.probe {
		return n
	}
	return max(2, s.most/readAnswerBytes)
}

func sizeOf(kvs []*mvccpb.KeyValue) (bytes int) {
	for _, kv := range kvs {
		bytes += eval.KVSize(kv)
	}
	return bytes
}

// add counts the keys of a part. It returns true if the answer is larger than wanted.
func (s *some) add(kvs []*mvccpb.KeyValue) bool {
	if s.most == 0 {
		return false
	}
	s.have, s.keys = s.have+sizeOf(kvs), s.keys+len(kvs)
	s.exceeded = s.exceeded || s.have > s.most
	return s.exceeded
}

// readRest asks another node for the keys that did not fit into its answer, unless the answer is larger than
// wanted. It reads them at the revision of the first answer.
func (rd *reader) readRest(
	ctx *deadlineContext, r *Route, node ids.NodeID, req *pb.RangeRequest, span ids.Span, at ids.Revision,
	resp *pb.RangeResponse,
) error {
	s, limit := &rd.some, eval.PlanRange(req).Limit
	// If each answer holds only one large key, the other node always has more, even beyond the limit.
	for last, have := resp.Kvs, s.have; resp.More && (limit == 0 || int64(len(resp.Kvs)) < limit); {
		if have += sizeOf(last); s.most > 0 && (s.probe || have > s.most) {
			s.exceeded = true
			return nil
		}
		next := proto.CloneOf(req)
		if next.Limit > 0 {
			next.Limit = max(1, req.Limit-int64(len(resp.Kvs)))
		}
		span.Start = ids.Next(ids.UserKey(resp.Kvs[len(resp.Kvs)-1].Key))
		more, err := rd.client.readThere(ctx, r, node, next, callPart{at: at, span: span, skipCount: true})
		if err != nil {
			return err
		}
		resp.Kvs, resp.More, last = append(resp.Kvs, more.Kvs...), more.More, more.Kvs
	}
	return nil
}

package admin

import (
	"bytes"
	"context"
	"errors"
	"io/fs"

	"github.com/pontoon-kv/pontoon/internal/text/keynames"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	keysUsual = 100
	keysMax   = 500
)

// Keys implements pontoonpb.AdminServer. It reads only the first keys of each directory, and then skips past it. So the
// cost of listing a level depends on its number of children, and not on what is below them.
func (s *Service) Keys(ctx context.Context, r *pontoonpb.KeysRequest) (*pontoonpb.KeysResponse, error) {
	if err := s.deps.Guard.Checked(ctx); err != nil {
		return nil, err
	}
	if !bytes.HasPrefix(r.After, r.Prefix) && len(r.After) > 0 {
		return nil, status.Errorf(codes.InvalidArgument, "pontoon: invalid after %q: expected a key under %q",
			r.After, r.Prefix)
	}
	ctx, cancel := context.WithTimeout(ctx, s.deps.Timeout)
	defer cancel()
	done, err := s.deps.Admit(ctx, 2*int64(s.deps.PieceBytes))
	if err != nil {
		return nil, err
	}
	defer done()
	l := &level{prefix: r.Prefix, next: r.After, limit: keysUsual}
	if r.Limit > 0 {
		l.limit = min(int(r.Limit), keysMax)
	}
	if len(l.next) == 0 {
		l.next = r.Prefix
	}
	for !l.done {
		req := &pb.RangeRequest{Key: l.next, RangeEnd: keynames.EndOf(r.Prefix)}
		if len(req.Key) == 0 {
			req.Key = []byte{0}
		}
		if len(req.RangeEnd) == 0 {
			req.RangeEnd = []byte{0}
		}
		_, err := s.deps.Client.ReadPieces(ctx, req, s.deps.PieceBytes, l.take)
		if err != nil && !errors.Is(err, errSkip) {
			return nil, err
		}
		l.done = l.done || err == nil // there are no more keys
	}
	resp := &pontoonpb.KeysResponse{Children: l.children, Revision: s.deps.Header().Revision}
	if len(l.children) > l.limit {
		resp.Children, resp.Next = l.children[:l.limit], l.children[l.limit].Key
	}
	s.measure(ctx, r.Prefix, resp)
	return resp, nil
}

// level collects the children of a prefix.
type level struct {
	prefix   []byte
	next     []byte // the first key that was not looked at
	limit    int
	children []*pontoonpb.KeyChild // up to one more than the limit
	done     bool
}

// errSkip ends a read because the following keys are in a directory that is already listed. The slow request log
// does not count this value as a failure.
var errSkip = fs.SkipAll

func (l *level) take(kvs []*mvccpb.KeyValue) error {
	for _, kv := range kvs {
		child := &pontoonpb.KeyChild{Key: kv.Key}
		rest := kv.Key[len(l.prefix):]
		slash := -1
		if len(rest) > 0 { // a slash at the beginning separates nothing
			slash = bytes.IndexByte(rest[1:], '/')
		}
		if slash >= 0 {
			child.Key, child.Directory = bytes.Clone(kv.Key[:len(l.prefix)+slash+2]), true
		} else {
			child.Bytes, child.ModRevision = int64(len(kv.Value)), kv.ModRevision
		}
		l.children = append(l.children, child)
		if len(l.children) > l.limit {
			l.done = true
			return errSkip
		}
		if child.Directory {
			l.next = keynames.EndOf(child.Key)
			return errSkip
		}
	}
	return nil
}

// measure sets the sizes of directories, and of the whole prefix, as their nodes estimate them. A size that no node
// reports in time stays 0.
func (s *Service) measure(ctx context.Context, prefix []byte, resp *pontoonpb.KeysResponse) {
	ctx, cancel := context.WithTimeout(ctx, nodeTimeout)
	defer cancel()
	pieces := map[ids.NodeID]*spanPieces{}
	s.divide(ctx, pieces, prefix, &resp.Bytes)
	for _, c := range resp.Children {
		if c.Directory {
			s.divide(ctx, pieces, c.Key, &c.Bytes)
		}
	}
	type reply struct {
		of    *spanPieces
		bytes []int64
	}
	replies := make(chan reply, len(pieces))
	for node, p := range pieces {
		req := &pontoonpb.NodeStatusRequest{Sizes: p.ask}
		s.AskNode(ctx, node, req, func(resp *pontoonpb.NodeStatusResponse, _ error) {
			replies <- reply{p, resp.GetSizes().GetBytes()}
		})
	}
	for range pieces {
		r := <-replies
		for i, bytes := range r.bytes[:min(len(r.bytes), len(r.of.into))] {
			*r.of.into[i] += bytes
		}
	}
}

// spanPieces are spans that one node is asked to measure, and where to add their sizes.
type spanPieces struct {
	ask  *pontoonpb.SpanSizes
	into []*int64
}

// piecesMax bounds the ranges that are asked for one prefix. Beyond it the size is too low.
const piecesMax = 10_000

// divide cuts the keys with a prefix at the bounds of ranges, and gives each piece to a node that has it:
// to this one, if possible.
func (s *Service) divide(ctx context.Context, pieces map[ids.NodeID]*spanPieces, prefix []byte, into *int64) {
	end := keynames.EndOf(prefix)
	if len(end) == 0 {
		end = []byte{0}
	}
	span := ids.UserSpan(prefix, end)
	if len(prefix) == 0 {
		span = ids.UserSpace
	}
	for n := 0; n < piecesMax && !span.Empty(); n++ {
		d, err := s.deps.Client.RangeOf(ctx, span.Start)
		if err != nil {
			return
		}
		node := ids.NodeID(0)
		for _, r := range d.Replicas {
			if r.Node == s.deps.Node || node == 0 && s.deps.Client.Alive(r.Node) {
				node = r.Node
			}
		}
		part := span.Intersect(d.Span)
		span.Start = d.Span.End
		if node == 0 {
			continue
		}
		p := pieces[node]
		if p == nil {
			p = &spanPieces{ask: &pontoonpb.SpanSizes{}}
			pieces[node] = p
		}
		p.ask.Starts, p.ask.Ends = append(p.ask.Starts, part.Start), append(p.ask.Ends, part.End)
		p.into = append(p.into, into)
	}
}

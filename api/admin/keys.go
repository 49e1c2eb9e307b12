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
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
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
	if r.Revision < 0 {
		return nil, status.Errorf(codes.InvalidArgument, "pontoon: invalid revision %d: expected 0 or more", r.Revision)
	}
	ctx, cancel := context.WithTimeout(ctx, s.deps.Timeout)
	defer cancel()
	done, err := s.deps.Admit(ctx, 2*int64(s.deps.PieceBytes))
	if err != nil {
		return nil, err
	}
	defer done()
	resp, err := s.list(ctx, r)
	for r.Revision == 0 && errors.Is(err, rpctypes.ErrGRPCCompacted) { // any current revision will do
		resp, err = s.list(ctx, r)
	}
	if err == nil && !r.SkipEstimates {
		s.measure(ctx, r.Prefix, resp)
	}
	return resp, err
}

// list reads one page at one revision.
func (s *Service) list(ctx context.Context, r *pontoonpb.KeysRequest) (*pontoonpb.KeysResponse, error) {
	resp := &pontoonpb.KeysResponse{Revision: r.Revision, Separator: r.Separator}
	if r.Revision == 0 {
		current, _, err := s.deps.Cluster.Confirm(ctx)
		if err != nil {
			return nil, s.deps.ClusterError(ctx, err)
		}
		resp.Revision = int64(current)
	}
	l := &level{prefix: r.Prefix, separator: r.Separator, next: r.After, limit: keysUsual}
	if r.Limit > 0 {
		l.limit = int(min(r.Limit, keysMax))
	}
	if len(l.next) == 0 {
		l.next = r.Prefix
	}
	for !l.done {
		req := &pb.RangeRequest{Key: l.next, RangeEnd: keynames.EndOf(r.Prefix), Revision: resp.Revision}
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
	if resp.Children = l.children; len(l.children) > l.limit {
		resp.Children, resp.Next = l.children[:l.limit], l.children[l.limit].Key
	}
	return resp, nil
}

// level collects the children of a prefix.
type level struct {
	prefix    []byte
	separator []byte // as in the request
	next      []byte // the first key that was not looked at
	limit     int
	children  []*pontoonpb.KeyChild // up to one more than the limit
	done      bool
}

// errSkip ends a read because the following keys are in a directory that is already listed. The slow request log
// does not count this value as a failure.
var errSkip = fs.SkipAll

func (l *level) take(kvs []*mvccpb.KeyValue) error {
	for _, kv := range kvs {
		child := &pontoonpb.KeyChild{Key: kv.Key}
		if directory := l.directoryOf(kv.Key); directory != nil {
			child.Key, child.Directory = bytes.Clone(directory), true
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
			l.done = len(l.next) <= len(l.prefix) // the directory's name has only bytes 0xff, so nothing follows it
			return errSkip
		}
	}
	return nil
}

// directoryOf returns a key up to its first separator after the prefix, or nil if there is none.
func (l *level) directoryOf(key []byte) []byte {
	separator, from := l.separator, len(l.prefix)
	if len(separator) == 0 { // for people, to whom a leading slash separates nothing
		separator, from = []byte("/"), min(from+1, len(key))
	}
	i := bytes.Index(key[from:], separator)
	if i < 0 {
		return nil
	}
	return key[:from+i+len(separator)]
}

// measure sets the sizes and key counts of directories, and of the whole prefix, as their nodes estimate them.
func (s *Service) measure(ctx context.Context, prefix []byte, resp *pontoonpb.KeysResponse) {
	// A listing skips most ranges, so their cached routes may be stale. They may also be right, so a lookup that fails
	// must leave time to try them.
	lookup, cancelLookup := context.WithTimeout(ctx, nodeTimeout)
	_ = s.finder.refresh(lookup, ids.UserPrefixSpan(prefix))
	cancelLookup()

	ctx, cancel := context.WithTimeout(ctx, nodeTimeout)
	defer cancel()
	pieces := map[ids.NodeID]*spanPieces{}
	whole := &pontoonpb.KeyChild{Key: prefix}
	complete := s.divide(ctx, pieces, whole)
	for _, c := range resp.Children {
		if c.Directory && !s.divide(ctx, pieces, c) {
			complete = false
		}
	}
	type reply struct {
		of    *spanPieces
		sizes *pontoonpb.SpanSizes
	}
	replies := make(chan reply, len(pieces))
	for node, p := range pieces {
		req := &pontoonpb.NodeStatusRequest{Sizes: p.ask}
		s.AskNode(ctx, node, req, func(resp *pontoonpb.NodeStatusResponse, _ error) {
			replies <- reply{p, resp.GetSizes()}
		})
	}
	for range pieces {
		r := <-replies
		if len(r.sizes.GetKeys()) != len(r.of.into) || len(r.sizes.GetBytes()) != len(r.of.into) {
			complete = false
			continue
		}
		for i, c := range r.of.into {
			c.Keys += r.sizes.Keys[i]
			c.Bytes += r.sizes.Bytes[i]
		}
	}
	resp.Keys, resp.Bytes, resp.Estimated = whole.Keys, whole.Bytes, complete
}

// spanPieces are spans that one node is asked to measure, and where to add their sizes.
type spanPieces struct {
	ask  *pontoonpb.SpanSizes
	into []*pontoonpb.KeyChild
}

// piecesMax bounds the ranges that are asked for one prefix. Beyond it the size is too low.
const piecesMax = 10_000

// divide cuts a directory at the bounds of ranges, and gives each piece to a node that has it: to this one, if possible.
// It reports whether it has found a node for all keys.
func (s *Service) divide(ctx context.Context, pieces map[ids.NodeID]*spanPieces, directory *pontoonpb.KeyChild) bool {
	span, complete := ids.UserPrefixSpan(directory.Key), true
	for n := 0; n < piecesMax && !span.Empty(); n++ {
		d, err := s.deps.Client.RangeOf(ctx, span.Start)
		if err != nil {
			return false
		}
		node := ids.NodeID(0)
		for _, r := range d.Replicas {
			hasKeys := !r.Learner && s.deps.Client.Alive(r.Node)
			if hasKeys && (node == 0 || r.Node == s.deps.Node) {
				node = r.Node
			}
		}
		part := span.Intersect(d.Span)
		span.Start = d.Span.End
		if node == 0 {
			complete = false
			continue
		}
		p := pieces[node]
		if p == nil {
			p = &spanPieces{ask: &pontoonpb.SpanSizes{}}
			pieces[node] = p
		}
		p.ask.Starts, p.ask.Ends = append(p.ask.Starts, part.Start), append(p.ask.Ends, part.End)
		p.into = append(p.into, directory)
	}
	return complete && span.Empty()
}

package rangefeed

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/router/replicas"
	"github.com/pontoon-kv/pontoon/watch"
)

// A watcher may span a thousand ranges, of which most have little history to read. So the reads for one node travel
// in one call. Batching is best effort: a read that the node does not serve is sent again on its own, which finds
// another replica or reports the error.

const (
	// batchReadsMax and batchKeyBytes bound the request of one batch.
	batchReadsMax = 1024
	batchKeyBytes = 1 << 20
	// listedKeyWeight keeps a batch short if its reads list keys. Each key has an event, so the response fills quickly,
	// and the reads that it leaves out have to be sent again.
	listedKeyWeight = 16
	// batchLag is how long a batch waits, in all, for replicas that have not applied the requested indexes.
	batchLag = 50 * time.Millisecond
)

// HistoryNode returns the other node that should serve the history of a range, or 0 if the range should be read on its
// own. It is the one that a feed would use.
func (s *Source) HistoryNode(d *ids.Descriptor) ids.NodeID {
	if s.serves(d) {
		return 0
	}
	usable := func(n ids.NodeID) bool { return n != s.self && router.Readable(d, n) && s.client.Alive(n) }
	if _, leader := s.client.Leader(d.Span.Start); usable(leader) {
		return s.client.Replicas().Nearest(d, leader).Node
	}
	for _, r := range d.Replicas {
		if usable(r.Node) {
			return s.client.Replicas().Nearest(d, r.Node).Node
		}
	}
	return 0
}

// VersionsAt is VersionsOf for several ranges of another node. It returns the reads that the
// node did not serve, for which it has not called fn.
func (s *Source) VersionsAt(
	ctx context.Context, node ids.NodeID, reads []watch.RangeRead, from, to ids.Revision, previous bool,
	fn func(*watch.Event) bool,
) (left []watch.RangeRead, err error) {
	wanted := true
	take := func(ev *watch.Event) bool {
		wanted = fn(ev)
		return wanted
	}
	for len(reads) > 0 {
		var asks []*pontoonpb.FeedVersions
		for bytes := 0; len(asks) < min(len(reads), batchReadsMax) && bytes < batchKeyBytes; {
			r := reads[len(asks)]
			past := pastOf(r, from, to, previous)
			asks = append(asks, pastToProto(&past))
			bytes += len(r.Span.Start) + len(r.Span.End)
			for _, key := range r.Keys {
				bytes += listedKeyWeight * len(key)
			}
		}
		pages := s.callBatch(ctx, node, reads[0].Range, asks)
		if len(pages) == 0 || len(pages) > len(asks) {
			break
		}
		for i, page := range pages {
			if page.Refused {
				left = append(left, reads[i])
				continue
			}
			more, err := takePage(asks[i], page, take)
			if more {
				err = s.versionsRemote(ctx, s.client.RouteOf(reads[i].Range), asks[i], false, take)
			}
			if err != nil || !wanted {
				return nil, err
			}
		}
		reads = reads[len(pages):]
	}
	return append(left, reads...), nil
}

// callBatch returns a node's responses to a prefix of asks, or none if the call fails. first is the range of the first one.
func (s *Source) callBatch(
	ctx context.Context, node ids.NodeID, first *ids.Descriptor, asks []*pontoonpb.FeedVersions,
) []*pontoonpb.FeedHistory {
	ctx, cancel := context.WithTimeout(ctx, s.client.CallTimeout())
	defer cancel()
	if _, leader := s.client.Leader(first.Span.Start); leader != node {
		defer s.client.Replicas().Supervise(first, replicas.Choice{Node: node, Leader: leader}, cancel).End()
	}
	call, reply := &pontoonpb.FeedCall{VersionsBatch: &pontoonpb.FeedVersionsBatch{Reads: asks}}, &pontoonpb.FeedReply{}
	if s.client.Call(ctx, node, router.CallFeed, call, reply) != nil {
		return nil
	}
	return reply.Histories
}

// serveBatch serves the reads of a batch in order, until the response is full or has taken too long.
func (s *Source) serveBatch(batch *pontoonpb.FeedVersionsBatch, reply func([]byte, error)) {
	ok := s.tasks.Run(func(ctx context.Context) {
		ctx, cancel := context.WithTimeout(ctx, s.client.CallTimeout())
		defer cancel()
		lag, cancelLag := context.WithTimeout(ctx, batchLag)
		defer cancelLag()
		out, a, until := &pontoonpb.FeedReply{}, s.newAnswer(0), time.Now().Add(s.client.CallTimeout()/4)
		for _, v := range batch.Reads {
			var page *pontoonpb.FeedHistory
			a.id = ids.RangeID(v.RangeId)
			err := s.feeds.WaitApplied(lag, a.id, v.Index)
			if err == nil {
				page, err = s.readPage(ctx, &a, v, false)
			}
			if err != nil {
				page = &pontoonpb.FeedHistory{Refused: true}
			}
			if out.Histories = append(out.Histories, page); a.full() || time.Now().After(until) {
				break
			}
		}
		answerFeed(out, nil, reply)
	})
	if !ok {
		reply(nil, &ids.UnavailableError{Reason: "closing, or too many reads"})
	}
}

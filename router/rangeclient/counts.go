package rangeclient

import (
	"context"
	"errors"
	"time"

	"github.com/pontoon-kv/pontoon/internal/budget"
	"github.com/pontoon-kv/pontoon/internal/peer/replicas"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// A count, or a page of a list, needs only the number of keys of most of its ranges. For those without a local
// replica, each other node gets one call and returns their sum. A follower gets one call for each leader. Only the parts
// that the page's keys come from are read one by one. If a node fails to count, all parts are read one by one. A slow
// leader is waited for, because more calls would only slow it further.

// partsAhead is how many remote parts a page requests before it knows how many keys they have. The number doubles
// with each part that did not fill the page.
const partsAhead = 4

// remoteCounts are the calls that count the parts of one read.
type remoteCounts struct {
	counted []bool // by part; nil: there are no such calls
	answers chan answer
	calls   int
	cancel  context.CancelFunc
}

func (c *remoteCounts) has(i int) bool { return c.counted != nil && c.counted[i] }

// countable returns, by node, the parts that their claims allow any replica to count at once.
func (rd *reader) countable(at ids.Revision) (byNode map[replicas.Choice][]int, parts int) {
	for i, r := range rd.routes {
		if rd.here(r) || rd.claims[i].Safe() < at {
			continue
		}
		if choice := rd.choose(r, rd.guess); choice.Node != rd.client.self {
			if byNode == nil {
				byNode = map[replicas.Choice][]int{}
			}
			byNode[choice] = append(byNode[choice], i)
			parts++
		}
	}
	return byNode, parts
}

// ask sends the calls, if they save any. Call stop afterwards.
func (c *remoteCounts) ask(rd *reader, at ids.Revision) {
	if len(rd.routes) <= partsAhead || rd.countsFailed || rd.q.SkipCount || !rd.q.CountOnly && rd.q.Limit == 0 {
		return
	}
	byNode, parts := rd.countable(at)
	if parts <= partsAhead {
		return
	}
	var ctx context.Context
	ctx, c.cancel = context.WithCancel(rd.ctx.real())
	c.counted, c.answers, c.calls = make([]bool, len(rd.routes)), make(chan answer, len(byNode)), len(byNode)
	answers := c.answers
	for choice, parts := range byNode {
		call := &pontoonpb.RangeCall{Kind: pontoonpb.RangeCall_RANGE, ReadRevision: int64(at), Leader: leaderFor(choice)}
		for _, i := range parts {
			span := rd.sub(i)
			c.counted[i] = true
			call.Counts = append(call.Counts, &pontoonpb.CountPart{
				RangeId: uint64(rd.routes[i].desc.ID), Start: span.Start, End: span.End, Index: rd.claims[i].Index,
			})
		}
		payload, err := proto.Marshal(call)
		if err != nil {
			answers <- answer{err: err}
			continue
		}
		rd.client.sendRead(ctx, rd.routes[parts[0]], choice, payload,
			func(b []byte, err error) { answers <- answer{bytes: b, err: err} })
	}
}

func (c *remoteCounts) stop() {
	if c.cancel != nil {
		c.cancel()
	}
}

// addTo waits for the sums and adds them to the read's parts. It returns false if one is missing.
func (c *remoteCounts) addTo(rd *reader) bool {
	if c.calls == 0 {
		return true
	}
	begun := time.Now()
	defer func() { rd.t.remote.add(time.Since(begun), rd.routes[0], 0) }()
	for range c.calls {
		select {
		case a := <-c.answers:
			if errors.Is(a.err, errFollower) { // the leaders count instead
				rd.t.attempts++
				rd.t.retrying(a.err)
			}
			var resp pb.RangeResponse
			if a.err != nil || decodeReply(a.bytes, &resp) != nil {
				return false
			}
			rd.parts[0].Count += resp.Count
		case <-rd.ctx.Done():
			return false
		}
	}
	return true
}

// serveCounts counts parts for another node, which has their claims and has checked the permissions.
func (c *Client) serveCounts(ctx context.Context, call *pontoonpb.RangeCall) (*pb.RangeResponse, error) {
	begun := time.Now()
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	resp := &pb.RangeResponse{}
	for _, p := range call.Counts {
		id, span := ids.RangeID(p.RangeId), ids.Span{Start: p.Start, End: p.End}
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		if err := c.ranges.WaitApplied(ctx, id, p.Index); err != nil {
			return nil, err
		}
		part, err := c.readReplica(ctx, begun, budget.Pieces, id, span, ids.Revision(call.ReadRevision), eval.Query{CountOnly: true})
		if err != nil {
			return nil, err
		}
		resp.Count += part.Count
	}
	return resp, nil
}

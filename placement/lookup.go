package placement

import (
	"bytes"
	"context"
	"errors"
	"slices"

	"github.com/pontoon-kv/pontoon/placement/internal/directory"
	"github.com/pontoon-kv/pontoon/placement/inventory"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"google.golang.org/protobuf/proto"
)

// pageBytes limits the spans of a directory query and the descriptors of its reply. Exchanges with the sequencer share
// the connection, and must not queue behind a large message.
const pageBytes = 256 << 10

// StaleDirectory returns the ranges that any replica knows, by id. They are hints: a newer generation
// found elsewhere is always right. A large directory is read in pages, which may be from different moments.
func (c *Client) StaleDirectory(ctx context.Context) ([]*ids.Descriptor, error) {
	return readDirectory(ctx, c.query)
}

func readDirectory(
	ctx context.Context, query func(context.Context, *pontoonpb.BookQuery) (*pontoonpb.PlacementReply, error),
) ([]*ids.Descriptor, error) {
	var all []*ids.Descriptor
	for from := uint64(1); ; {
		r, err := query(ctx, &pontoonpb.BookQuery{Ranges: true, From: from})
		if err != nil {
			return nil, err
		}
		all = append(all, wire.DescriptorsFromProto(r.GetRanges())...)
		if from = r.GetNext(); from == 0 {
			return all, nil
		}
	}
}

// Lookup returns the ranges in the directory that overlap one of the spans or end at its start. It may return
// others too, and the same range more than once. Like those of StaleDirectory, the descriptors are hints.
func (c *Client) Lookup(ctx context.Context, spans []ids.Span) ([]*ids.Descriptor, error) {
	var found []*ids.Descriptor
	for spans = slices.Clone(spans); len(spans) > 0; {
		q := &pontoonpb.BookQuery{}
		for i, size := 0, 0; i < len(spans) && size < pageBytes; i++ {
			q.Spans = append(q.Spans, wire.SpanToProto(spans[i]))
			size += proto.Size(q.Spans[i])
		}
		r, err := c.query(ctx, q)
		if err != nil {
			return nil, err
		}
		done, resume := int(r.GetSpansDone()), r.GetResumeKey()
		if done == 0 && len(resume) == 0 {
			return nil, errors.New("invalid directory page: expected at least one span or a resume key")
		}
		found = append(found, wire.DescriptorsFromProto(r.GetRanges())...)
		if spans = spans[min(done, len(spans)):]; len(spans) > 0 && len(resume) > 0 {
			spans[0].Start = resume
		}
	}
	return found, nil
}

// Range returns one range, or nil. Like Lookup, it reads from any replica.
func (c *Client) Range(ctx context.Context, id ids.RangeID) (*ids.Descriptor, error) {
	r, err := c.query(ctx, &pontoonpb.BookQuery{RangeIds: []uint64{uint64(id)}})
	if err != nil || len(r.GetRanges()) == 0 {
		return nil, err
	}
	return wire.DescriptorFromProto(r.Ranges[0]), nil
}

// page is a reply to which descriptors are being added.
type page struct {
	reply *pontoonpb.PlacementReply
	size  int
	last  *ids.Descriptor
}

func (p *page) add(d *ids.Descriptor) {
	if d == p.last { // several spans are in one range
		return
	}
	p.last = d
	m := wire.DescriptorToProto(d)
	p.reply.Ranges, p.size = append(p.reply.Ranges, m), p.size+proto.Size(m)
}

func (p *page) full() bool { return p.size >= pageBytes }

// queryRanges serves the part of a query that concerns the directory.
func queryRanges(dir *directory.Directory, q *pontoonpb.BookQuery, reply *pontoonpb.PlacementReply) {
	if node := ids.NodeID(q.GetReplicasOn()); node != 0 {
		reply.Listing = listReplicas(dir, node, inventory.Digest(q.GetReplicasDigest()))
	}
	p := page{reply: reply}
	if q.GetRanges() {
		for d := range dir.From(ids.RangeID(q.GetFrom())) {
			if p.full() {
				reply.Next = uint64(d.ID)
				break
			}
			p.add(d)
		}
	}
	for _, id := range q.GetRangeIds() {
		if d := dir.Get(ids.RangeID(id)); d != nil {
			p.add(d)
		}
	}
	for _, span := range wire.SpansFromProto(q.GetSpans()) {
		for d := range dir.Touching(span) {
			if p.full() && bytes.Compare(d.Span.Start, span.Start) > 0 { // resuming must make progress
				reply.ResumeKey = d.Span.Start
				return
			}
			p.add(d)
		}
		if reply.SpansDone++; p.full() {
			return
		}
	}
}

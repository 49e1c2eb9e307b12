package rangefeed

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/diskread"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/watch"
)

const (
	// coldScans is the number of concurrent scans of a page while the disk is cold. The keys of a lease may be scattered,
	// so that each takes a disk read.
	coldScans = 16
	// scanTimeMax ends a scan early, so that a slow disk yields short pages instead of timeouts.
	scanTimeMax = 100 * time.Millisecond
)

// PreviousPage implements watch.Source.
func (s *Source) PreviousPage(ctx context.Context, d *ids.Descriptor, keys [][]byte, rev ids.Revision) ([]*watch.Event, error) {
	if len(keys) == 1 {
		prev, err := s.Previous(ctx, d, keys[0], rev)
		if err != nil {
			return nil, err
		}
		return []*watch.Event{cmp.Or(prev, &watch.Event{Key: keys[0], Tombstone: true})}, nil
	}
	r := s.client.RouteOf(d)
	if router.Readable(d, s.self) {
		page, err := s.readPreviousPage(ctx, d.ID, keys, rev)
		if err == nil || !othersMay(err, d) {
			s.client.HandleError(err, r, s.self)
			return page, err
		}
	}
	ask := &pontoonpb.FeedPrevious{RangeId: uint64(d.ID), Key: keys[0], MoreKeys: keys[1:], Rev: int64(rev)}
	reply := &pontoonpb.FeedReply{}
	_, err := s.client.CallAny(ctx, r, router.CallFeed, &pontoonpb.FeedCall{Previous: ask}, reply)
	h := reply.GetHistory()
	switch {
	case err != nil:
		return nil, err
	case h.GetCompacted() > 0:
		return nil, &watch.CompactedError{Floor: ids.Revision(h.Compacted)}
	}
	page := make([]*watch.Event, len(h.GetPage()))
	for i, ev := range h.GetPage() {
		page[i] = eventFromProto(ev)
	}
	return page, nil
}

func (s *Source) servePreviousPage(ctx context.Context, p *pontoonpb.FeedPrevious) (*pontoonpb.FeedHistory, error) {
	h := &pontoonpb.FeedHistory{}
	page, err := s.readPreviousPage(ctx, ids.RangeID(p.RangeId), slices.Insert(p.MoreKeys, 0, p.Key), ids.Revision(p.Rev))
	for _, ev := range page {
		h.Page = append(h.Page, eventToProto(ev))
	}
	return h, goneTo(h, err)
}

// readPreviousPage reads a page from the local replica, through the node's pool while the disk is cold.
func (s *Source) readPreviousPage(ctx context.Context, id ids.RangeID, keys [][]byte, rev ids.Revision) ([]*watch.Event, error) {
	disk, room := s.client.Disk(), answerBytes.Get()
	if !disk.Cold() {
		return s.scanPrevious(ctx, id, keys, rev, room)
	}
	n := min(coldScans, len(keys))
	parts, errs := make([][]*watch.Event, n), make([]error, n)
	skipped := disk.Each(ctx, diskread.Flow{Range: id, Class: diskread.Replays}, n, func(i int) {
		parts[i], errs[i] = s.scanPrevious(ctx, id, keys[i*len(keys)/n:(i+1)*len(keys)/n], rev, room/n)
	})
	if err := cmp.Or(skipped, errs[0]); err != nil { // the caller asks again for the keys of other parts that failed
		return nil, err
	}
	page := slices.Concat(parts...)
	size := 0
	for i, ev := range page { // each part may have exceeded its share by one large value
		if size += eventSize(ev); size >= 2*room {
			return page[:i+1], nil
		}
	}
	return page, nil
}

// scanPrevious returns the previous versions of the first keys, up to the one that fills room.
func (s *Source) scanPrevious(
	ctx context.Context, id ids.RangeID, keys [][]byte, rev ids.Revision, room int,
) (page []*watch.Event, err error) {
	begun := time.Now()
	err = s.feeds.ScanPrevious(ctx, id, keys, rev, func(ev *rangegroup.Event) bool {
		page = append(page, ev)
		room -= eventSize(ev)
		return room > 0 && time.Since(begun) < scanTimeMax
	})
	return page, err
}

package rangefeed

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/watch"
	"google.golang.org/protobuf/proto"
)

type askingSink struct {
	fakeSink
	span ids.Span
}

func (s *askingSink) PreviousSpan() ids.Span { return s.span }

func previousText(events []*watch.Event) string {
	var out []string
	for _, ev := range events {
		prev := "?"
		if p := ev.Prev; p != nil && p.Tombstone {
			prev = "none"
		} else if p != nil {
			prev = fmt.Sprintf("%s=%s", ids.EtcdKey(p.Key), p.Value)
		}
		out = append(out, fmt.Sprintf("%s<%s", ev.Value, prev))
	}
	return strings.Join(out, " ")
}

// TestPreviousOnRequest: feeds and history from another node carry previous versions where they were asked for.
func TestPreviousOnRequest(t *testing.T) {
	bubble(t, func(c *fakeCluster) {
		src, d, ctx := c.nodes[4].feeds.source, c.Ranges()[0], context.Background()
		c.nodes[1].Put(t, "a1", "1")
		from := ids.Revision(c.nodes[1].Put(t, "a2", "2"))
		sink := &askingSink{span: ids.UserSpan([]byte("a1"), nil)}
		sub, err := src.Subscribe(ctx, d, sink)
		if err != nil {
			t.Fatal(err)
		}
		defer sub.Cancel()
		c.nodes[1].Put(t, "a1", "3")
		c.nodes[1].Put(t, "a1", "4")
		to := ids.Revision(c.nodes[1].Put(t, "a2", "5"))
		time.Sleep(time.Second)
		live, _, _, _ := sink.state()
		var with, without []*watch.Event
		into := func(list *[]*watch.Event) func(*watch.Event) bool {
			return func(ev *watch.Event) bool { *list = append(*list, ev); return true }
		}
		if err := src.VersionsOf(ctx, watch.RangeRead{Range: d, Span: ids.UserSpace}, from, to, true, into(&with)); err != nil {
			t.Fatal(err)
		}
		if err := src.Versions(ctx, d, ids.UserSpace, from, to, 0, into(&without)); err != nil {
			t.Fatal(err)
		}
		for want, events := range map[string][]*watch.Event{
			"3<a1=1 4<a1=3 5<?": live, "4<? 3<a1=1 5<a2=2": with, "4<? 3<? 5<?": without,
		} {
			if got := previousText(events); got != want {
				t.Errorf("got %s, want %s", got, want)
			}
		}
	})
}

// encodeAll returns the events as a node receives them that asks node 1 for all previous versions.
func (c *fakeCluster) encodeAll(events ...*rangegroup.Event) (out []*watch.Event, size int) {
	answer := c.nodes[1].feeds.source.encode(context.Background(), []queued{{
		feed: &servedFeed{of: ids.FirstUserRange}, batch: rangegroup.FeedBatch{Events: events}, previous: ids.UserSpace,
	}})
	for _, ev := range answer.Batches[0].Events {
		out = append(out, eventFromProto(ev))
	}
	return out, proto.Size(&pontoonpb.FeedReply{Batches: answer})
}

// TestPreviousIsBelowRevision: the versions of a key in one batch each get their own predecessor. "None" is stated, and
// a failed read states nothing.
func TestPreviousIsBelowRevision(t *testing.T) {
	bubble(t, func(c *fakeCluster) {
		for _, v := range []string{"1", "2", "3"} {
			c.nodes[1].Put(t, "a", v)
		}
		time.Sleep(time.Second)
		feeds := c.nodes[1].feeds
		events := feeds.events(ids.FirstUserRange, ids.UserSpace, 0, 1<<60)
		events[0].Replaced = true // its revision may have deleted an earlier key, so it is looked up
		if got, _ := c.encodeAll(events...); previousText(got) != "1<none 2<a=1 3<a=2" {
			t.Errorf("got %s", previousText(got))
		}
		feeds.refuse = &ids.WrongRangeError{Range: ids.FirstUserRange}
		if got, _ := c.encodeAll(events[2]); previousText(got) != "3<a=2" {
			t.Errorf("for a second node, got %s, which should not have been read again", previousText(got))
		}
		clear(feeds.source.previous[:])
		if got, _ := c.encodeAll(events...); previousText(got) != "1<? 2<? 3<?" {
			t.Errorf("after failed reads, got %s", previousText(got))
		}
	})
}

// TestPreviousFitsAnswer: deletions of large values do not grow an answer beyond what the transport carries.
func TestPreviousFitsAnswer(t *testing.T) {
	bubble(t, func(c *fakeCluster) {
		rev := ids.Revision(c.nodes[1].Put(t, "a", strings.Repeat("v", 1<<20)))
		time.Sleep(time.Second)
		var events []*rangegroup.Event
		for range 20 {
			events = append(events, &rangegroup.Event{Key: ids.UserKey([]byte("a")), Rev: rev + 1, Tombstone: true})
		}
		got, size := c.encodeAll(events...)
		if len(got) != 20 || got[0].Prev == nil || got[19].Prev != nil || size > suppliedBytesMax() {
			t.Errorf("%d events in %d bytes", len(got), size)
		}
	})
}

// TestPreviousAsDelta: a similar previous value costs few bytes. A malformed delta counts as not supplied.
func TestPreviousAsDelta(t *testing.T) {
	bubble(t, func(c *fakeCluster) {
		same, feeds := strings.Repeat("0123456789", 500), c.nodes[1].feeds
		from := ids.Revision(c.nodes[1].Put(t, "a", "old"+same))
		c.nodes[1].Put(t, "a", "newer"+same)
		time.Sleep(time.Second)
		ev := feeds.source.encode(context.Background(), []queued{{
			feed: &servedFeed{of: ids.FirstUserRange}, previous: ids.UserSpace,
			batch: rangegroup.FeedBatch{Events: feeds.events(ids.FirstUserRange, ids.UserSpace, from, 1<<60)},
		}}).Batches[0].Events[0]
		if sent := ev.Previous.Value; len(sent) > 100 {
			t.Errorf("sent %d bytes", len(sent))
		}
		if got := eventFromProto(ev).Prev.Value; string(got) != "old"+same {
			t.Errorf("got %.20q", got)
		}
		ev.Previous = &pontoonpb.FeedEvent{Value: []byte{1}, Delta: true}
		if eventFromProto(ev).Prev != nil {
			t.Error("a malformed delta was accepted")
		}
	})
}

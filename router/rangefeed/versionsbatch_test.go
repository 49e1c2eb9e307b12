package rangefeed

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/watch"
	"google.golang.org/protobuf/proto"
)

// TestVersionsAt: each read of a batch is either served completely or left to the caller, even if the answer needs
// several pages, a replica lags, or the call fails.
func TestVersionsAt(t *testing.T) {
	for name, tc := range map[string]struct {
		valueBytes int
		lag, fails bool
		served     string // the ranges
		calls      int64  // of batches
	}{
		"small":           {served: "abc", calls: 1},
		"several pages":   {valueBytes: answerBytes.Get() / 2, served: "abc", calls: 3},
		"lagging replica": {lag: true, served: "ac", calls: 1},
		"failed call":     {fails: true, calls: 1},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(c *fakeCluster) {
				var calls atomic.Int64
				c.nodes[3].Handlers[router.CallFeed] = func(from ids.NodeID, payload []byte, reply func([]byte, error)) {
					if call := (&pontoonpb.FeedCall{}); proto.Unmarshal(payload, call) == nil && call.VersionsBatch != nil {
						if calls.Add(1); tc.fails {
							payload = nil
						}
					}
					c.nodes[3].feeds.source.HandleFeed(from, payload, reply)
				}
				var reads []watch.RangeRead
				var got, want []string
				for i, prefix := range []string{"a", "b", "c"} {
					for n := range 3 {
						key := fmt.Sprint(prefix, n)
						c.nodes[1].Put(t, key, strings.Repeat("v", tc.valueBytes))
						if strings.Contains(tc.served, prefix) {
							want = append(want, key)
						}
					}
					reads = append(reads, watch.RangeRead{Range: c.Ranges()[i], Span: ids.UserSpace})
				}
				if tc.lag {
					reads[1].Index = 1 << 40
				}
				time.Sleep(time.Second)
				left, err := c.nodes[5].feeds.source.VersionsAt(context.Background(), 3, reads, 0, 1<<60, false,
					func(ev *watch.Event) bool {
						got = append(got, string(ids.EtcdKey(ev.Key)))
						return true
					})
				if err != nil || !slices.Equal(got, want) || len(left) != 3-len(tc.served) || calls.Load() != tc.calls {
					t.Errorf("got %v with %d batches, %d reads left, %v; want %v", got, calls.Load(), len(left), err, want)
				}
			})
		})
	}
}

// TestLocalVersionsWithPrevious: a local replica supplies the previous version of each key's oldest event.
func TestLocalVersionsWithPrevious(t *testing.T) {
	bubble(t, func(c *fakeCluster) {
		n := c.nodes[1]
		n.Put(t, "a1", "1")
		from := ids.Revision(n.Put(t, "a2", "2"))
		for i, key := range []string{"a1", "a1", "a2"} {
			n.Put(t, key, fmt.Sprint(3+i))
		}
		time.Sleep(time.Second)
		var got []*watch.Event
		read := watch.RangeRead{Range: c.Ranges()[0], Span: ids.UserSpace}
		err := n.feeds.source.VersionsOf(context.Background(), read, from, 1<<60, true,
			func(ev *watch.Event) bool { got = append(got, ev); return true })
		if want := "4<? 3<a1=1 5<a2=2"; err != nil || previousText(got) != want {
			t.Errorf("got %s, %v; want %s", previousText(got), err, want)
		}
	})
}

// TestHintsReachReplica: the hints of a read apply to a local replica and to another node's, in all pages and in batches.
func TestHintsReachReplica(t *testing.T) {
	bubble(t, func(c *fakeCluster) {
		for i := range 12 {
			c.nodes[1].Put(t, fmt.Sprint("a", i%6), strings.Repeat("v", answerBytes.Get()/2))
		}
		time.Sleep(time.Second)
		var keys [][]byte
		for _, key := range []string{"a0", "a2", "a5"} {
			keys = append(keys, ids.UserKey([]byte(key)))
		}
		for want, r := range map[string]watch.RangeRead{"a0+a2+a5+": {Keys: keys}, "a0a1a2a3a4a5": {KeysOnly: true}} {
			r.Range, r.Span = c.Ranges()[0], ids.UserSpace
			var got string
			add := func(ev *watch.Event) bool {
				if got += string(ids.EtcdKey(ev.Key)); len(ev.Value) > 0 || ev.Prev != nil {
					got += map[bool]string{true: "+", false: "?"}[len(ev.Value) > 0 && ev.Prev != nil]
				}
				return true
			}
			from, to := c.Current()-6, c.Current()
			local := c.nodes[1].feeds.source.VersionsOf(context.Background(), r, from, to, !r.KeysOnly, add)
			remote := c.nodes[5].feeds.source.VersionsOf(context.Background(), r, from, to, !r.KeysOnly, add)
			_, batch := c.nodes[5].feeds.source.VersionsAt(context.Background(), 3, []watch.RangeRead{r}, from, to, !r.KeysOnly, add)
			if err := errors.Join(local, remote, batch); err != nil || got != strings.Repeat(want, 3) {
				t.Errorf("got %s, %v; want three times %s", got, err, want)
			}
		}
	})
}

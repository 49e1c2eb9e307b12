package sim

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"
)

// previousTraffic counts the calls for previous versions, and the bytes of all responses to feed calls.
type previousTraffic struct {
	pages, singles, bytes atomic.Int64
}

type previousCounter struct {
	node.PeerTransport
	*previousTraffic
}

func (p previousCounter) Go(ctx context.Context, to ids.NodeID, m transport.Method, payload []byte, done func([]byte, error)) {
	var call pontoonpb.FeedCall
	if m != transport.MethodFeed || proto.Unmarshal(payload, &call) != nil {
		p.PeerTransport.Go(ctx, to, m, payload, done)
		return
	}
	if len(call.Previous.GetMoreKeys()) > 0 {
		p.pages.Add(1)
	} else if call.Previous != nil {
		p.singles.Add(1)
	}
	p.PeerTransport.Go(ctx, to, m, payload, func(b []byte, err error) {
		p.bytes.Add(int64(len(b)))
		done(b, err)
	})
}

const pagedKeys, pagedValueBytes = 1500, 2000

// TestPrevKVOfLargeDeletion: the node that lacks a range gets the previous versions of a large deletion once for all its
// watchers, in a few calls. A compaction right after the deletion does not cancel them.
func TestPrevKVOfLargeDeletion(t *testing.T) {
	for name, c := range map[string]struct {
		cold           bool
		pages, singles int64
	}{
		"warm": {pages: 2},
		"cold": {cold: true, pages: 4, singles: 256},
	} {
		t.Run(name, func(t *testing.T) {
			if c.cold {
				threshold.Set("diskio.coldReads", 0)
				defer threshold.Reset()
			}
			seeds(t, func(t *testing.T, seed uint64) {
				traffic := &previousTraffic{}
				watchLargeDeletion(t, seed, traffic)
				pages, singles := traffic.pages.Load(), traffic.singles.Load()
				copies := float64(traffic.bytes.Load()) / (pagedKeys * pagedValueBytes)
				t.Logf("%d pages, %d single fetches, %.2f times the values", pages, singles, copies)
				if singles > c.singles || copies > 1.1 || pages > c.pages || copies < 1 {
					t.Error("the previous versions were not sent once, in a few calls")
				}
			})
		})
	}
}

// watchLargeDeletion deletes the keys of a range under three watchers with different spans on each of four nodes.
func watchLargeDeletion(t *testing.T, seed uint64, traffic *previousTraffic) {
	c := New(t, Options{Seed: seed, Nodes: 4, Splits: -1, Configure: func(_ int, cfg *node.Config) {
		cfg.Balance.Paused = map[string]bool{"replicas": true, "leaders": true, "hot": true, "split": true}
		connect := cfg.Transport
		cfg.Transport = func(p node.TransportParams) (node.PeerTransport, error) {
			inner, err := connect(p)
			return previousCounter{inner, traffic}, err
		}
	}})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	client := c.Client(1, nil)
	defer client.Close()
	var puts []clientv3.Op
	for i := range pagedKeys {
		puts = append(puts, clientv3.OpPut(fmt.Sprintf("abc%04d", i), strings.Repeat(fmt.Sprintf("%04d", i), pagedValueBytes/4)))
	}
	for part := range slices.Chunk(puts, 128) {
		c.must(errorOf(client.Txn(ctx).Then(part...).Commit()))
	}
	time.Sleep(3 * time.Second)
	var watches []clientv3.WatchChan
	for i := range 3 * c.Size() {
		own := c.Client(i/3+1, nil)
		defer own.Close()
		watches = append(watches, own.Watch(ctx, "abc"[:i%3+1], clientv3.WithPrefix(), clientv3.WithPrevKV()))
	}
	time.Sleep(time.Second)
	deleted, err := client.Delete(ctx, "abc", clientv3.WithPrefix())
	c.must(err)
	c.must(errorOf(client.Compact(ctx, deleted.Header.Revision)))
	matches := func(ev *clientv3.Event, put clientv3.Op) bool {
		return slices.Equal(ev.PrevKv.GetValue(), put.ValueBytes())
	}
	for i, w := range watches {
		if r := <-w; !slices.EqualFunc(r.Events, puts, matches) {
			t.Errorf("watcher %d got %d events, or wrong previous values: %v", i, len(r.Events), r.Err())
		}
	}
}

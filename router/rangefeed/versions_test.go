package rangefeed

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/halfway"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/watch"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// writeHistory fills the first range with puts, deletions, and transactions that write a key three times.
func writeHistory(c *fakeCluster, rng *rand.Rand) {
	for range 8 {
		key := fmt.Appendf(nil, "%02d", 36+rng.IntN(4))
		// A deletion up to the end of the keyspace is the only one that may overlap a put.
		del := &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: key, RangeEnd: []byte{0}}}}
		put := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key}}}
		c.Do(&pb.PutRequest{Key: key})
		c.Do(&pb.TxnRequest{Success: []*pb.RequestOp{del, put, del}})
		c.Load(rng, 8)
	}
}

// pastsOf returns one read of each kind, for the first range.
func pastsOf(c *fakeCluster, from, to ids.Revision) map[string]rangegroup.Past {
	d := c.Ranges()[0]
	read := watch.RangeRead{Range: d, Span: ids.UserSpace}
	base := pastOf(read, from, to, false)
	base.Base = true
	keysOnly := pastOf(read, from, to, false)
	keysOnly.KeysOnly = true
	listed := pastOf(read, from, to, true)
	for k := 1; k < 40; k += 2 {
		listed.Keys = append(listed.Keys, ids.UserKey(fmt.Appendf(nil, "%02d", k)))
	}
	return map[string]rangegroup.Past{
		"replay":               pastOf(read, from, to, false),
		"replay with previous": pastOf(read, from, to, true),
		"backup":               base,
		"keys only":            keysOnly,
		"listed keys":          listed,
	}
}

func versionTexts(events []*watch.Event) (texts []string) {
	for _, ev := range events {
		texts = append(texts, fmt.Sprintf("%s@%d.%d=%s", ids.EtcdKey(ev.Key), ev.Rev, ev.Op, ev.Value))
	}
	return texts
}

// readVersions reads the first range through a node, and stops after limit versions.
func (n *fakeNode) readVersions(past rangegroup.Past, limit int) (got []*watch.Event, err error) {
	err = n.feeds.source.versions(context.Background(), n.c.Ranges()[0], past, func(ev *watch.Event) bool {
		got = append(got, ev)
		return len(got) < limit
	})
	return got, err
}

// TestLocalReadFailsHalfway fails the local replica after each version in turn. Another replica completes the read.
func TestLocalReadFailsHalfway(t *testing.T) {
	seed := longtest.NextSeed(t)
	bubble(t, func(c *fakeCluster) {
		writeHistory(c, rand.New(rand.NewPCG(seed, 1)))
		n := c.nodes[1]
		if !slices.ContainsFunc(n.feeds.events(c.Ranges()[0].ID, ids.UserSpace, 20, c.Current()), func(ev *watch.Event) bool { return ev.Replaced }) {
			t.Fatal("no transaction has written a key twice")
		}
		for name, past := range pastsOf(c, 20, c.Current()-3) {
			want := versionTexts(n.feeds.versions(past))
			for delivered := range len(want) + 1 {
				n.feeds.faults = halfway.After(delivered)
				got, err := n.readVersions(past, len(want)+1)
				if err != nil || !slices.Equal(versionTexts(got), want) {
					t.Fatalf("seed %d, %s, failure after %d: error %v\n got %v\nwant %v", seed, name, delivered, err, versionTexts(got), want)
				}
				if n.feeds.faults.Failures() == 0 {
					t.Fatal("the local replica was not read")
				}
			}
		}
	})
}

// TestAnyReadFailsHalfway fails the reads of all replicas at random. A read delivers a prefix of its result, and fails
// only where its caller can resume. It succeeds only if the caller has received all that it wants.
func TestAnyReadFailsHalfway(t *testing.T) {
	threshold.Set("rangefeed.answerBytes", 600) // several pages
	t.Cleanup(threshold.Reset)
	seed := longtest.NextSeed(t)
	rng := rand.New(rand.NewPCG(seed, 1))
	bubble(t, func(c *fakeCluster) {
		writeHistory(c, rng)
		for _, n := range c.nodes {
			n.feeds.faults = halfway.Random(rng.Uint64(), 0.4)
		}
		var completed, interrupted int
		for i := range 500 {
			pasts := pastsOf(c, ids.Revision(rng.IntN(40)), c.Current()-ids.Revision(rng.IntN(10)))
			names := slices.Sorted(maps.Keys(pasts))
			name := names[rng.IntN(len(names))]
			all := c.nodes[1].feeds.versions(pasts[name])
			limit := 1 + rng.IntN(2*len(all)+1)
			want := versionTexts(all[:min(limit, len(all))])

			got, err := c.nodes[ids.NodeID(1+rng.IntN(5))].readVersions(pasts[name], limit)
			switch {
			case err == nil:
				completed++
			case !ids.Retryable(err):
				t.Fatalf("seed %d, read %d, %s: %v", seed, i, name, err)
			case len(got) < len(all) && all[len(got)].Replaced:
				t.Fatalf("seed %d, read %d, %s: it failed within a revision, after %v", seed, i, name, versionTexts(got))
			default:
				want = want[:min(len(got), len(want))]
				if len(got) > 0 {
					interrupted++
				}
			}
			if !slices.Equal(versionTexts(got), want) {
				t.Fatalf("seed %d, read %d, %s: error %v\n got %v\nwant %v", seed, i, name, err, versionTexts(got), want)
			}
		}
		if completed == 0 || interrupted == 0 {
			t.Errorf("seed %d: %d reads were completed, and %d failed halfway", seed, completed, interrupted)
		}
	})
}

// TestBatchFailsHalfway: a read of a batch is delivered completely, or left to the caller without any of its versions.
func TestBatchFailsHalfway(t *testing.T) {
	seed := longtest.NextSeed(t)
	bubble(t, func(c *fakeCluster) {
		writeHistory(c, rand.New(rand.NewPCG(seed, 1)))
		read := watch.RangeRead{Range: c.Ranges()[0], Span: ids.UserSpace}
		all := c.nodes[3].feeds.versions(pastOf(read, 0, c.Current(), false))
		for delivered := range len(all) + 2 {
			c.nodes[3].feeds.faults = halfway.After(delivered)
			var got []*watch.Event
			left, err := c.nodes[5].feeds.source.VersionsAt(context.Background(), 3, []watch.RangeRead{read}, 0, c.Current(), false,
				func(ev *watch.Event) bool {
					got = append(got, ev)
					return true
				})
			want, wantLeft := all, 0
			if delivered <= len(all) {
				want, wantLeft = nil, 1
			}
			if err != nil || len(left) != wantLeft || !slices.Equal(versionTexts(got), versionTexts(want)) {
				t.Fatalf("seed %d, failure after %d: got %v, %d reads are left, error %v", seed, delivered, versionTexts(got), len(left), err)
			}
		}
	})
}

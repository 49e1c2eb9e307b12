package router

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// claimedReplicas are local replicas that can serve up to a revision each.
type claimedReplicas struct {
	Ranges
	claims map[ids.RangeID]ids.Revision
}

func (c claimedReplicas) LocalClaim(id ids.RangeID) (rangegroup.Claim, bool) {
	return rangegroup.Claim{Revision: c.claims[id]}, c.claims[id] > 0
}

const leftRange, rightRange ids.RangeID = 3, 4

func localRange(id ids.RangeID, gen ids.Generation, start, end string) *ids.Descriptor {
	return &ids.Descriptor{
		ID: id, Generation: gen, Span: ids.UserSpan([]byte(start), []byte(end)), Replicas: []ids.ReplicaDesc{{Node: 1, Replica: 1}},
	}
}

// newExposed has local replicas of the keys below "m", and of the rest. Both can serve revision 1.
func newExposed() (*exposed, map[ids.RangeID]ids.Revision) {
	claims := map[ids.RangeID]ids.Revision{leftRange: 1, rightRange: 1}
	x := &exposed{cache: newCache(1), ranges: claimedReplicas{claims: claims}}
	x.cache.learn([]*ids.Descriptor{localRange(leftRange, 1, "", "m"), localRange(rightRange, 1, "m", "\x00")})
	return x, claims
}

func spanOfKey(key string) ids.Span { return ids.UserSpan([]byte(key), nil) }

func TestExposedSparesOtherKeys(t *testing.T) {
	config := ids.UserSpan([]byte("config/"), []byte("config0"))
	long := "beat/" + strings.Repeat("\xff", 2*exposedKeyBytesMax)
	for name, keyAt := range map[string]func(rev ids.Revision) string{
		"one key":      func(ids.Revision) string { return "beat" },
		"long keys":    func(rev ids.Revision) string { return fmt.Sprint(long, rev) },
		"two prefixes": func(rev ids.Revision) string { return fmt.Sprintf("%c/%x", "ad"[rev%2], rev*7919) },
		"other range":  func(rev ids.Revision) string { return fmt.Sprint("n/", rev) },
	} {
		t.Run(name, func(t *testing.T) {
			x, _ := newExposed()
			x.note(2, spanOfKey("first"))
			const last = 5 * exposuresMax
			for rev := ids.Revision(3); rev <= last; rev++ {
				x.note(rev, spanOfKey(keyAt(rev)))
				if len(x.ahead) > 2*exposuresMax {
					t.Fatalf("%d exposures after revision %d", len(x.ahead), rev)
				}
			}
			for _, e := range x.ahead {
				if size := max(len(e.span.Start), len(e.span.End)); size > exposedKeyBytesMax {
					t.Fatalf("an exposure keeps a key of %d bytes", size)
				}
			}
			if rev := x.in(config); rev > 1 {
				t.Errorf("keys that nobody has written need revision %d", rev)
			}
			if rev := x.in(spanOfKey("first")); rev != 2 {
				t.Errorf("the first key needs revision %d, want 2", rev)
			}
			if rev := x.in(spanOfKey(keyAt(last))); rev != last {
				t.Errorf("the last key needs revision %d, want %d", rev, last)
			}
		})
	}
}

// A replica that follows closely keeps the list short.
func TestExposedDropsWhatReplicasHave(t *testing.T) {
	x, claims := newExposed()
	for rev := ids.Revision(2); rev < 1000; rev++ {
		x.note(rev, spanOfKey(fmt.Sprint("k", rev)))
		if len(x.ahead) > sweepMin {
			t.Fatalf("%d exposures after revision %d", len(x.ahead), rev)
		}
		if needed := x.in(spanOfKey("config")); needed > claims[leftRange] {
			t.Fatalf("another key needs revision %d, and the replica has %d", needed, claims[leftRange])
		}
		claims[leftRange] = rev
	}
}

// countedClaims counts the calls of LocalClaim.
type countedClaims struct {
	Ranges
	calls int
}

func (c *countedClaims) LocalClaim(id ids.RangeID) (rangegroup.Claim, bool) {
	c.calls++
	return c.Ranges.LocalClaim(id)
}

// Puts through a follower are recorded, and share the lookups of its claim, however far it lags.
func TestForwardedPutsShareClaims(t *testing.T) {
	const puts = 4 * exposuresMax
	for _, lag := range []ids.Revision{1, puts} {
		x, claims := newExposed()
		counted := &countedClaims{Ranges: x.ranges}
		x.ranges = counted
		client := &Client{self: 1, exposed: x}
		for rev := ids.Revision(2); rev < puts; rev++ {
			claims[leftRange] = max(rev-lag, 1)
			span := spanOfKey(fmt.Sprint("k", rev))
			first := First{client: client, mutation: &Mutation{Span: span}, route: x.cache.lookup(span.Start), asked: 2}
			first.Succeeded(&pb.PutResponse{Header: &pb.ResponseHeader{Revision: int64(rev)}})
			if rev%100 == 0 && x.in(span) < rev { // each check reads the whole list
				t.Fatalf("lag %d: the put at revision %d is not recorded", lag, rev)
			}
		}
		if counted.calls > 2*puts/sweepMin {
			t.Errorf("lag %d: %d puts have asked for the claim %d times", lag, puts, counted.calls)
		}
	}
}

// A split during a sweep must not leave the new range without the revisions that are absorbed after it.
func TestAbsorberFollowsSplit(t *testing.T) {
	x, claims := newExposed()
	const newRange = rightRange + 1
	claims[leftRange] = 9
	claims[newRange] = 9
	a := absorber{x: x}
	a.absorb(spanOfKey("g"), 2)
	x.cache.learn([]*ids.Descriptor{localRange(leftRange, 2, "", "f"), localRange(newRange, 2, "f", "m")})
	a.absorb(spanOfKey("g"), 3)
	if rev := x.in(spanOfKey("g")); rev != 3 {
		t.Errorf("the key needs revision %d, want 3", rev)
	}
}

// A get shows only its key's last change, unless the key is absent: it may have been deleted at any time.
func TestExposedByGet(t *testing.T) {
	x, _ := newExposed()
	route := x.cache.lookup(ids.UserKey([]byte("a")))
	x.noteRead(route, spanOfKey("found"), 9, &pb.RangeResponse{Kvs: []*mvccpb.KeyValue{{ModRevision: 5}}})
	x.noteRead(route, spanOfKey("absent"), 9, &pb.RangeResponse{})
	for key, want := range map[string]ids.Revision{"found": 5, "absent": 9, "another": 0} {
		if got := x.in(spanOfKey(key)); got != want {
			t.Errorf("key %q needs revision %d, want %d", key, got, want)
		}
	}
}

// TestExposedNeverForgets: whatever is merged, shortened or moved to a watermark, and however ranges split, no key needs
// less than the revision at which it was seen.
func TestExposedNeverForgets(t *testing.T) {
	for seed := range uint64(3) {
		rng := rand.New(rand.NewPCG(seed, 0))
		x, claims := newExposed()
		seen := map[string]ids.Revision{}
		const last = 4 * exposuresMax
		for rev := ids.Revision(2); rev < last; rev++ {
			key := fmt.Sprintf("%c%04d", 'a'+rng.IntN(26), rng.IntN(10000))
			switch rng.IntN(200) {
			case 0:
				claims[rightRange] = rev
			case 1:
				key += strings.Repeat("\xff", exposedKeyBytesMax)
			case 2:
				x.note(rev, ids.UserSpan([]byte("l9"), []byte("m1")))
				seen["l9"], seen["m0"] = rev, rev
			}
			if rev == last/2 { // the cache learns of only one half at first
				x.cache.learn([]*ids.Descriptor{localRange(leftRange, 2, "", "f")})
			}
			if rng.IntN(2) == 0 {
				x.note(rev, spanOfKey(key))
			} else {
				x.noteKey(ids.UserKey([]byte(key)), rev)
			}
			if rev%16 == 0 { // each check reads the whole list
				seen[key] = rev
			}
		}
		x.cache.learn([]*ids.Descriptor{localRange(rightRange+1, 2, "f", "m")})
		for key, rev := range seen {
			if got := x.in(spanOfKey(key)); got < rev {
				t.Fatalf("seed %d: key %q was seen at revision %d, and needs only %d", seed, key, rev, got)
			}
		}
	}
}

// BenchmarkExposeWrite measures what a put costs a follower whose replica is some writes behind.
func BenchmarkExposeWrite(b *testing.B) {
	for _, lag := range []ids.Revision{0, 100, 1 << 40} {
		b.Run(fmt.Sprint("lag=", lag), func(b *testing.B) {
			x, claims := newExposed()
			spans := make([]ids.Span, 1<<16)
			for i := range spans {
				spans[i] = spanOfKey(fmt.Sprintf("key/%08x", rand.Uint32()))
			}
			for rev := ids.Revision(2); b.Loop(); rev++ {
				claims[leftRange] = max(rev-lag, 1)
				x.note(rev, spans[int(rev)%len(spans)])
			}
		})
	}
}

package sim

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"google.golang.org/protobuf/proto"
)

// takeStaggeredImages takes an image of each member at a different moment, while the ranges change.
func (r *swarmRun) takeStaggeredImages() {
	r.c.awaitDiskChecks()
	r.shortStorm(r.faults)
	r.checkServed(r.c.without())
	nodes := r.c.staying()
	for _, i := range r.rng.Perm(len(nodes)) {
		n := nodes[i]
		r.staggered = append(r.staggered, r.c.newCopy(n, r.imageDuring(n, 200*time.Millisecond, gentleFaults), n.site()))
		r.outdateImages(n)
		r.forgetfulFaults()
	}
}

// restoreStaggeredImages replaces the cluster by its images, so it is the last step of a run. Whatever they serve must
// be a state of the history, and so must the result of salvage.
func (r *swarmRun) restoreStaggeredImages(t *testing.T) {
	r.c.Logf("restore the staggered images")
	for _, n := range r.c.all() {
		n.Kill()
	}
	r.c.HealNetwork()
	history := newModelStore(r.watchers.archive)
	if r.rng.IntN(2) == 0 {
		r.checkSalvage(t, history)
	} else {
		defer r.checkSalvage(t, history)
	}
	clients := newSideLoads(r.c)
	defer clients.stop()
	for _, i := range r.rng.Perm(len(r.staggered)) {
		n := r.staggered[i]
		n.Restart()
		defer n.Kill()
		clients.every(500*time.Millisecond, func(ctx context.Context, _ *Node, rng *rand.Rand) { r.readRestored(ctx, n, rng, history) })
		r.sleepUpTo(oneOf(r.rng, time.Millisecond, 2*time.Second))
	}
	time.Sleep(4 * time.Second)
	if r.staggered[0].Up() {
		r.errorf("the oldest image, on node %d, is not refused", r.staggered[0].index)
	}
}

// readRestored checks that a list either fails, or has the keys of its revision.
func (r *swarmRun) readRestored(ctx context.Context, n *Node, rng *rand.Rand, history *modelStore) {
	req := listAllKeys()
	req.Serializable = rng.IntN(2) == 0
	got, err := r.at(n).kv().Range(ctx, req)
	if err != nil {
		return
	}
	want := history.at(got.Header.Revision).list(req)
	if want.Header = got.Header; !proto.Equal(got, want) {
		r.errorf("node %d serves a state that never existed\n got %v\nwant %v", n.index, got, want)
	}
}

// checkSalvage compares the salvaged keys with the history, except those that salvage reports as lost.
func (r *swarmRun) checkSalvage(t *testing.T, history *modelStore) {
	volumes := &volumeSet{fs: vfs.NewMem()}
	for _, n := range r.staggered {
		volumes.add(t, n)
	}
	survey, got := volumes.rewind(t)
	if survey == nil {
		return
	}
	t.Logf("salvage: %+v; lost: %v", survey.Rewound, survey.Lost)
	want := map[string]string{}
	for _, kv := range history.at(int64(survey.Rewound.Revision)) {
		want[string(kv.Key)] = fmt.Sprintf("%s %d %x", kv.Value, kv.ModRevision, kv.Lease)
	}
	ignored := func(key, _ string) bool {
		return key < keysStart || key >= keysEnd ||
			slices.ContainsFunc(survey.Lost, func(s ids.Span) bool { return s.Contains(ids.UserKey([]byte(key))) })
	}
	maps.DeleteFunc(got, ignored)
	if maps.DeleteFunc(want, ignored); !maps.Equal(got, want) {
		r.errorf("salvage writes a state that never existed\n got %v\nwant %v", got, want)
	}
}

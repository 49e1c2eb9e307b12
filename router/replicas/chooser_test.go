package replicas

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Node 1 leads. Only 2 and 3 are fit to serve in its place, because 6 is unusable.
var desc = &ids.Descriptor{Replicas: []ids.ReplicaDesc{
	{Node: 1}, {Node: 2}, {Node: 3}, {Node: 4, Learner: true}, {Node: 5, Leaving: true}, {Node: 6},
}}

func newChooser(t *testing.T, self ids.NodeID, zone ...ids.NodeID) *Chooser {
	cfg := Config{
		Self: self, Meter: &pace.Meter{}, Tasks: tasks.New(0), Usable: func(n ids.NodeID) bool { return n != 6 },
		Probe:     func(context.Context, *ids.Descriptor, Choice) Result { return Served },
		OnSuspend: func(*ids.Descriptor, Choice) {},
	}
	cfg.Meter.SetNear(zone...)
	t.Cleanup(cfg.Tasks.Close)
	return New(cfg)
}

func TestNearest(t *testing.T) {
	for _, tc := range []struct {
		zone []ids.NodeID
		want ids.NodeID
	}{{nil, 1}, {[]ids.NodeID{9, 3}, 3}, {[]ids.NodeID{9, 1, 2, 3}, 1}, {[]ids.NodeID{9, 4, 5, 6}, 1}} {
		if got := newChooser(t, 9, tc.zone...).Nearest(desc, 1); got != (Choice{tc.want, 1}) {
			t.Errorf("zone %v: chose %v, want node %v", tc.zone, got, tc.want)
		}
	}
}

func TestNodesPreferDifferentFollowers(t *testing.T) {
	const nodes = 300
	readers := map[ids.NodeID]int{}
	for i := range ids.NodeID(nodes) {
		readers[newChooser(t, 10+i, 10+i, 2, 3).Nearest(desc, 1).Node]++
	}
	if min(readers[2], readers[3]) < nodes/3 {
		t.Errorf("readers by replica: %v", readers)
	}
}

// A follower that passes every check, but fails as soon as it is used, is tried less and less often.
func TestNoFlapping(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, tries := newChooser(t, 9, 9, 2), 0
		for range 600 {
			if at := c.Nearest(desc, 1); at.Follower() {
				tries++
				c.suspend(desc, at)
			}
			time.Sleep(time.Second)
		}
		if tries < 10 || tries > 15 {
			t.Errorf("%d tries in ten minutes", tries)
		}
	})
}

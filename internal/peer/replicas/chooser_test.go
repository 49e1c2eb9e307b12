package replicas

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/pace"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Node 1 leads. Only 2 and 3 are fit to serve in its place, because 6 is unusable, and 7 runs the sequencer.
var desc = &ids.Descriptor{Replicas: []ids.ReplicaDesc{
	{Node: 1}, {Node: 2}, {Node: 3}, {Node: 4, Learner: true}, {Node: 5, Leaving: true}, {Node: 6}, {Node: 7},
}}

func newChooser(t *testing.T, self ids.NodeID, zone ...ids.NodeID) *Chooser {
	cfg := Config{
		Self: self, Meter: &pace.Meter{}, Tasks: tasks.New(0), Usable: func(n ids.NodeID) bool { return n != 6 },
		Probe:     func(context.Context, *ids.Descriptor, Choice) Result { return Served },
		Sequencer: func() ids.NodeID { return 7 },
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

func TestSaturatedLeaderSharesReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const nodes, linger = 300, 16 * time.Millisecond
		readers := map[ids.NodeID]int{}
		for self := range ids.NodeID(nodes) {
			c := newChooser(t, 10+self)
			c.NoteLoad(1, linger)
			readers[c.ForRead(desc, 1).Node]++
			if time.Sleep(2 * loadMemory); c.ForRead(desc, 1).Follower() {
				t.Fatal("reads never return to the leader")
			}
			for n := range ids.NodeID(3) {
				c.NoteLoad(n+1, linger)
			}
			if c.ForRead(desc, 1).Follower() {
				t.Fatal("reads moved although all replicas are saturated")
			}
		}
		if len(readers) != 3 || min(readers[1], readers[2], readers[3]) < nodes/4 {
			t.Errorf("readers by replica: %v", readers)
		}
	})
}

func TestSaturatedFollowerHandsReadsBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newChooser(t, 9, 9, 2)
		c.NoteLoad(2, 16*time.Millisecond)
		if read, feed := c.ForRead(desc, 1), c.Nearest(desc, 1); read.Node != 1 || feed.Node != 2 {
			t.Errorf("reads use %v, and feeds %v", read, feed)
		}
	})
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

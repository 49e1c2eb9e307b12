package watch

import (
	"fmt"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// TestMergesLeaveOneInput: the cost of a long-lived watcher does not grow with the splits and merges that it has seen.
func TestMergesLeaveOneInput(t *testing.T) {
	inBubble(t, Config{}, func(s *service) {
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte("z")})
		s.want("0 @1 created")
		for i, key := range []string{"m", "c", "t", "e", "x"} {
			s.c.split(key)
			time.Sleep(2 * rehomeAfter)
			s.c.merge(0)
			s.put(key, "1")
			time.Sleep(2 * rehomeAfter)
			s.want(fmt.Sprintf("0 @%d %s@%[1]d=1", i+2, key))
		}
		inputs := 0
		for _, m := range s.hub.runs() {
			m.mu.Lock()
			inputs += len(m.mu.inputs)
			m.mu.Unlock()
		}
		if inputs != 1 {
			t.Errorf("one range has %d inputs", inputs)
		}
	})
}

// TestAbsorbNeighbor: the new input for [a,m) has revision 7 and index 4, and its neighbor has revision 5 and index 8.
func TestAbsorbNeighbor(t *testing.T) {
	type state struct {
		inputs    int
		v, from   ids.Revision
		delivered uint64
	}
	merged, other, unchanged := rangeAt(2, "a", "z"), rangeAt(1, "m", "z"), state{2, 7, 7, 4}
	other.ID++
	for _, tc := range []struct {
		name          string
		own, neighbor *ids.Descriptor
		ended         bool
		want          state
	}{
		{"same range", merged, merged, false, state{1, 5, 5, 8}},
		{"merged range", merged, other, false, state{1, 5, 5, 4}},
		{"newer generation", merged, rangeAt(3, "a", "z"), false, unchanged},
		{"partly covered", rangeAt(3, "a", "p"), merged, false, unchanged},
		{"ended", merged, merged, true, unchanged},
	} {
		t.Run(tc.name, func(t *testing.T) {
			m := halves(t, generationThree{}, tc.own, tc.neighbor)
			m.mu.Lock()
			defer m.mu.Unlock()
			m.mu.moving = true // the source cannot rehome watchers
			l, n := m.mu.inputs[0], m.mu.inputs[1]
			l.v, l.from, l.delivered = 7, 7, 4
			n.v, n.delivered, n.live, n.gone = 5, 8, true, tc.ended
			l.absorbNeighborsLocked()
			if got := (state{len(m.mu.inputs), l.v, l.from, l.delivered}); got != tc.want {
				t.Errorf("got %+v, want %+v", got, tc.want)
			}
			if err := checkInputs(m); err != nil {
				t.Error(err)
			}
		})
	}
}

// TestMergesEndNodeClaims: the events of a single range need no claim.
func TestMergesEndNodeClaims(t *testing.T) {
	overNodes(t, 6, func(s *service, c *nodeCluster) {
		for range 5 {
			c.merge(0)
			time.Sleep(time.Second)
			s.putAndAwait("a")
		}
		c.set(func() { c.calls = 0 })
		s.putAndAwait("a")
		c.set(func() {
			if c.calls > 0 {
				t.Errorf("an event took %d node claims", c.calls)
			}
		})
	})
}

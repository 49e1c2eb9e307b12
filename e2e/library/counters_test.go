package library

import (
	"testing"

	"github.com/pontoon-kv/pontoon/multiraft/fsm"
)

// With package multiraft alone, a new replica would miss the state in both of these places.
func TestStateOutsideSpan(t *testing.T) { testCounters(t, false) }
func TestStateInOwnStore(t *testing.T)  { testCounters(t, true) }

// testCounters increments counters across a failover and a restart, and then adds a fourth replica.
func testCounters(t *testing.T, ownStore bool) {
	const groups = 100
	c := newCluster(t, 4, ownStore)
	increment := func(g fsm.GroupID) {
		for range 5 {
			c.do(Request{Op: "increment", Group: g})
		}
	}
	eachGroup(groups, func(g fsm.GroupID) { c.create(g, 1, 2, 3); increment(g) })
	c.kill(1)
	eachGroup(groups, increment)
	c.start(1)
	eachGroup(groups, func(g fsm.GroupID) {
		c.do(Request{Op: "add", Group: g, Node: 4})
		c.do(Request{Op: "increment", Group: g})
		if r := c.compareReplicas(g); r.State.Count < 11 || len(r.Status.Voters) != 4 {
			t.Errorf("group %d: got %+v, want a count of at least 11 on four voters", g, r)
		}
	})
}

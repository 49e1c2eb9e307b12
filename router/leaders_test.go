package router

import (
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
)

// knownLeader is a local replica that knows the leader of its range.
type knownLeader struct {
	Ranges
	leader ids.NodeID
	asleep bool
}

func (k knownLeader) Status(ids.RangeID) (rangegroup.Status, bool) {
	s := rangegroup.Status{Leader: k.leader}
	s.Raft.Asleep = k.asleep
	return s, true
}

// allAliveBut is a Sender that reaches all nodes but one.
type allAliveBut struct {
	Sender
	dead ids.NodeID
}

func (s allAliveBut) Alive(n ids.NodeID) bool { return n != s.dead }
func (allAliveBut) NotSent(err error) bool    { return err == errNotSent }

// testTracker returns the tracker of a node, and the route of a range with replicas on nodes 1 to 3.
func testTracker(self ids.NodeID, ranges Ranges) (*leaderTracker, *Route) {
	lt := &leaderTracker{self: self, ranges: ranges, sender: allAliveBut{}, cache: newCache(self)}
	lt.cache.learn([]*ids.Descriptor{{
		ID: ids.FirstUserRange, Generation: 1, Span: ids.UserSpace,
		Replicas: []ids.ReplicaDesc{{Node: 1, Replica: 1}, {Node: 2, Replica: 2}, {Node: 3, Replica: 3}},
	}})
	return lt, lt.cache.lookup(ids.UserSpace.Start)
}

func TestHintOverridesLocalReplica(t *testing.T) {
	lt, r := testTracker(1, knownLeader{leader: 2})
	if got := lt.of(r, 0); got != 2 {
		t.Errorf("without a hint, the leader is %v, want 2", got)
	}
	lt.handleError(&ids.NotLeaderError{Leader: 3}, r, 2)
	lt.handleError(&ids.NotLeaderError{Leader: 1}, r, 2) // a late response must not replace the newer hint
	if got := lt.of(r, 0); got != 3 {
		t.Errorf("after a redirect, the leader is %v, want 3", got)
	}
}

// Only a request wakes a sleeping follower whose leader has stopped. One that is awake has an election timer.
func TestSleepingReplicaIsAskedAfterItsLeader(t *testing.T) {
	for asleep, want := range map[bool]ids.NodeID{true: 1, false: 2} {
		lt, r := testTracker(1, knownLeader{leader: 2, asleep: asleep})
		lt.handleError(&ids.NotLeaderError{}, r, lt.of(r, 0))
		if got := lt.of(r, 1); got != want {
			t.Errorf("with asleep = %v, the second attempt goes to %v, want %v", asleep, got, want)
		}
	}
}

func TestAvoidedNodeIsGuessedLast(t *testing.T) {
	lt, r := testTracker(4, nil)
	r.leader.Store(1)
	lt.avoid([]ids.NodeID{1})
	for attempt, want := range []ids.NodeID{2, 2, 3, 1, 2, 3} {
		if got := lt.of(r, attempt); got != want {
			t.Errorf("attempt %d goes to %v, want %v", attempt, got, want)
		}
	}
}

func TestUnreachableNodeIsGuessedLast(t *testing.T) {
	lt, r := testTracker(4, nil)
	lt.sender = allAliveBut{dead: 1}
	if first, later := lt.of(r, 0), lt.of(r, 3); first != 2 || later != 1 {
		t.Errorf("the rounds begin with %v and %v, want 2 and 1", first, later)
	}
}

// A node that has lost its replica has no descriptor to return, so only the directory can correct the route.
func TestLostReplicaEvictsRoute(t *testing.T) {
	lt, r := testTracker(4, nil)
	lt.handleError(&ids.WrongRangeError{}, r, 2)
	if lt.cache.lookup(r.desc.Span.Start) != nil || len(lt.cache.doubts()) != 1 {
		t.Error("the route is still cached, or not doubted")
	}
}

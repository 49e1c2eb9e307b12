package agent

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// alarms are the alarms of the cluster, as far as this node knows them. Each alarm ends by itself when its
// cause has ended.
type alarms struct {
	raised atomic.Pointer[[]*pb.AlarmMember] // all alarms
	mu     struct {
		sync.Mutex
		corrupt     []*pb.AlarmMember
		full        []uint64 // full nodes, as reported by placement
		self        ids.NodeID
		selfFull    bool   // whether this node is full, which it knows before placement does
		measurement uint64 // the diskMeasurement.number that selfFull comes from
	}
}

// Alarms returns the alarms of the cluster, as far as this node knows them.
func (a *Agent) Alarms() []*pb.AlarmMember { return a.alarms.list() }

// AnyFull reports whether any node is full.
func (a *Agent) AnyFull() bool { return a.alarms.anyFull() }

func (a *alarms) list() []*pb.AlarmMember {
	if l := a.raised.Load(); l != nil {
		return *l
	}
	return nil
}

func (a *alarms) setCorrupt(l []*pb.AlarmMember) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mu.corrupt = l
	a.publishLocked()
}

// setFull takes over placement's list of full nodes. While placement has not heard from all nodes yet
// (listening), nodes that were known as full before stay in the list.
func (a *alarms) setFull(nodes []uint64, listening bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if listening {
		nodes = slices.Concat(a.mu.full, nodes)
		slices.Sort(nodes)
		nodes = slices.Compact(nodes)
	}
	a.mu.full = nodes
	a.publishLocked()
}

// anyFull reports whether any node is full.
func (a *alarms) anyFull() bool {
	return slices.ContainsFunc(a.list(), func(m *pb.AlarmMember) bool {
		return m.Alarm == pb.AlarmType_NOSPACE
	})
}

// full reports whether this node is full.
func (a *alarms) full() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.mu.selfFull
}

// setSelfFull records the verdict of a measurement, unless a newer one has given its own. It returns the verdict in force.
func (a *alarms) setSelfFull(self ids.NodeID, verdict bool, measurement uint64) (full, changed bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if measurement < a.mu.measurement {
		return a.mu.selfFull, false
	}
	changed = verdict != a.mu.selfFull
	a.mu.self = self
	a.mu.selfFull = verdict
	a.mu.measurement = measurement
	a.publishLocked()
	return verdict, changed
}

func (a *alarms) publishLocked() {
	l := slices.Clone(a.mu.corrupt)
	add := func(node uint64) { l = append(l, &pb.AlarmMember{MemberID: node, Alarm: pb.AlarmType_NOSPACE}) }
	for _, node := range a.mu.full {
		if node != uint64(a.mu.self) {
			add(node)
		}
	}
	if a.mu.selfFull {
		add(uint64(a.mu.self))
	}
	a.raised.Store(&l)
}

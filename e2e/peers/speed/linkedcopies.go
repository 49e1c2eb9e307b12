package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/proc"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// This file has the two faults after which a linked store's only range is copied whole.

// replaceLostNode kills a follower permanently, and waits for the repair.
func (s *linkedStore) replaceLostNode() {
	stop := s.createFiles()
	_, lost := s.leaderAndFollower()
	killed := s.kill(lost)
	check(os.RemoveAll(s.Nodes[lost].Dir))
	interrupted := s.followCopy("lost node")
	s.checkFailures("lost node", stop(), []time.Time{killed, interrupted})
}

// returnFromBeyondLog restarts a follower after more writes than the others keep for it.
func (s *linkedStore) returnFromBeyondLog() {
	const putBytes, putsPerCompaction = 1 << 20, 128
	s.changeSetting("repairAfter=2h") // a slow machine needs longer for the writes than the default allows
	_, follower := s.leaderAndFollower()
	killed := s.kill(follower)

	// The others keep a log of a quarter of the range's size. Repetitive values and compactions keep the range from growing.
	missed := s.userRanges()[0].SizeBytes / 3
	repetitive := strings.Repeat("v", putBytes)
	parallel(4, int(missed/putBytes)+1, func(i int) {
		s.retry("write a large value", func(ctx context.Context) error {
			resp, err := s.liveClient().Put(ctx, fmt.Sprint("scratch/", i%putsPerCompaction), repetitive)
			if err == nil && i%putsPerCompaction == putsPerCompaction-1 {
				err = failure(s.liveClient().Compact(ctx, resp.Header.Revision))
			}
			return err
		})
	})
	stop := s.createFiles() // any earlier, they would have the large writes throttled
	s.restart(follower)
	s.changeSetting("repairAfter=")
	s.show("returned follower: absence", "s", time.Since(killed).Seconds())
	interrupted := s.followCopy("returned follower")
	s.checkFailures("returned follower", stop(), []time.Time{interrupted})
}

func (s *linkedStore) changeSetting(assignment string) {
	check(s.tryCommandAt(s.runningNodes()[0], "balance", "settings", assignment, "--yes"))
}

// followCopy waits until all replicas of the range are current again. Once half of the range has been sent, it kills and restarts
// the leader, and it returns the time of that.
func (s *linkedStore) followCopy(name string) (interrupted time.Time) {
	const patience = 2 * time.Hour
	size := float64(s.userRanges()[0].SizeBytes)
	meter := copyMeter{last: map[int]float64{}}
	meter.read(s.runningNodes())
	meter.total = 0
	var began time.Time
	for end := time.Now().Add(patience); interrupted.IsZero() || !s.isRepaired(); time.Sleep(time.Second) {
		if time.Now().After(end) {
			abort(fmt.Errorf("%s: the range is not repaired after %v", name, patience))
		}
		meter.read(s.runningNodes())
		if began.IsZero() && meter.total > size/100 {
			began = time.Now()
			s.logf("%s: the copy has begun", name)
		}
		if interrupted.IsZero() && meter.total > size/2 {
			leader, _ := s.leaderAndFollower()
			interrupted = s.kill(leader)
			s.restart(leader)
		}
	}
	meter.read(s.runningNodes())
	s.show(name+": until the kill", "s", interrupted.Sub(began).Seconds())
	s.show(name+": from the kill to the repair", "s", time.Since(interrupted).Seconds())
	copies := meter.total / size
	s.show(name+": sent, in sizes of the range", "", copies)
	if copies > 1.75 {
		s.fail(name+", the copy starts over at most once", fmt.Errorf("%.2f times the range was sent", copies))
	}
	return interrupted
}

// copyMeter adds up the bytes of snapshots that nodes have sent.
type copyMeter struct {
	total float64
	last  map[int]float64 // by process ID, because a restart resets a counter
}

func (m *copyMeter) read(nodes []*proc.Node) {
	for i, metrics := range fetchAll(nodes, "/metrics", waitMax) {
		sent := sumOf([][]byte{metrics}, "pontoon_raft_snapshot_bytes_total", `"sent"`)
		pid := nodes[i].PID()
		m.total += sent - m.last[pid]
		m.last[pid] = sent
	}
}

// isRepaired reports whether each range has only voters, which respond and have applied nearly all of its log.
func (s *linkedStore) isRepaired() bool {
	const lagMax = 1000 // entries
	for _, r := range s.userRanges() {
		if len(r.Range.Replicas) != s.o.replicas || len(r.Replicas) != s.o.replicas {
			return false
		}
		if slices.ContainsFunc(r.Range.Replicas, (*pontoonpb.ReplicaDescriptor).GetLearner) {
			return false
		}
		var applied []uint64
		for _, replica := range r.Replicas {
			applied = append(applied, replica.AppliedIndex)
		}
		if slices.Max(applied)-slices.Min(applied) > lagMax {
			return false
		}
	}
	return true
}

// leaderAndFollower returns the indexes of two nodes of the first range.
func (s *linkedStore) leaderAndFollower() (leader, follower int) {
	var r *pontoonpb.RangeInfo
	s.retry("find the leader", func(context.Context) error {
		if r = s.userRanges()[0]; r.Leader == 0 {
			return errors.New("the range has none")
		}
		return nil
	})
	members := must(s.liveClient().MemberList(s.ctx, clientv3.WithSerializable())).Members
	for _, m := range members {
		index := slices.IndexFunc(s.Nodes, func(n *proc.Node) bool { return n.Name == m.Name })
		onMember := func(replica *pontoonpb.ReplicaDescriptor) bool { return replica.Node == m.ID }
		if m.ID == r.Leader {
			leader = index
		} else if slices.ContainsFunc(r.Range.Replicas, onMember) {
			follower = index
		}
	}
	return leader, follower
}

func (s *linkedStore) runningNodes() (nodes []*proc.Node) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, n := range s.Nodes {
		if !slices.Contains(s.down, i) {
			nodes = append(nodes, n)
		}
	}
	return nodes
}

// kill returns the time at which it has killed a node.
func (s *linkedStore) kill(node int) time.Time {
	s.logf("killing %s", s.Nodes[node].Name)
	s.mu.Lock()
	s.down = append(s.down, node)
	s.mu.Unlock()
	killed := time.Now()
	check(s.Nodes[node].Kill())
	return killed
}

// restart starts a node again. Clients return to it once they have reconnected. It does not wait until the node is ready,
// because that includes its copy.
func (s *linkedStore) restart(node int) {
	check(s.Nodes[node].Start())
	s.retry("reconnect", func(ctx context.Context) error { return failure(s.clients[node].Get(ctx, appLeaderKey)) })
	s.logf("%s has restarted", s.Nodes[node].Name)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.down = slices.DeleteFunc(s.down, func(i int) bool { return i == node })
}

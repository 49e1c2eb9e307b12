package router

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

const (
	// catchUpTimeout is how long after its start a node may report that it is behind. If it takes longer,
	// clients need not be sent elsewhere, because requests go to the leaders anyway.
	catchUpTimeout = 5 * time.Minute
	// leaderTimeout is how long replicas without a leader count as behind, once their number has stopped falling.
	// After that their ranges have probably lost their majority, and waiting here does not help.
	leaderTimeout = 10 * time.Second
)

// catchUp tracks the replicas that a node has at its start. Each has caught up when it has applied what its
// leader had committed when first asked. A rolling restart waits for that before it restarts the next node.
type catchUp struct {
	begun time.Time
	mu    sync.Mutex
	done  bool
	goals map[ids.RangeID]uint64 // the index to apply; only for ranges whose leader has answered
	// leaderless is the least number of replicas without a leader so far, and progress the age at which it was
	// reached. Thousands of replicas may take longer than leaderTimeout to find their leaders.
	leaderless int
	progress   time.Duration
}

// catchUpEvery is the interval between two checks of replicas that are behind.
const catchUpEvery = 500 * time.Millisecond

// followCatchUp checks until the replicas have caught up, or until ctx ends. Checks by probes alone would not
// be enough. The first probe may come when a range has lost its majority, long after this node had caught up.
func followCatchUp(ctx context.Context, rt *Router) {
	for {
		attempt, cancel := context.WithTimeout(ctx, probeTimeout)
		err := rt.caughtUp(attempt)
		cancel()
		if err == nil || !clock.Sleep(ctx, catchUpEvery) {
			return
		}
	}
}

// caughtUp returns an error while replicas of this node are behind after its start.
func (rt *Router) caughtUp(ctx context.Context) error {
	c := &rt.catchUp
	age := time.Since(c.begun)
	behind, ask := c.look(rt, age)
	if len(ask) > 0 {
		c.learn(committed(ctx, rt, ask))
		behind, _ = c.look(rt, age)
	}
	if behind == 0 {
		return nil
	}
	return fmt.Errorf("%d replicas are still catching up since the node started %v ago", behind, age.Round(time.Second))
}

// look counts the replicas that are behind, and lists the ranges whose leaders have to be asked first.
func (c *catchUp) look(rt *Router, age time.Duration) (behind int, ask map[ids.NodeID][]uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.done {
		return 0, nil
	}
	ask = map[ids.NodeID][]uint64{}
	leaderless := 0
	for _, s := range rt.ranges.Statuses() {
		goal, known := c.goals[s.Descriptor.ID]
		reachable := s.Leader != 0 && (s.Leader == rt.self || rt.client.Alive(s.Leader))
		switch {
		case s.Leader == rt.self, known && s.Raft.Applied >= goal:
			continue
		case !reachable:
			leaderless++
			continue
		case !known:
			ask[s.Leader] = append(ask[s.Leader], uint64(s.Descriptor.ID))
		}
		behind++
	}
	if c.leaderless == 0 || leaderless < c.leaderless {
		c.leaderless, c.progress = leaderless, age
	}
	if age-c.progress <= leaderTimeout {
		behind += leaderless
	}
	if c.done = behind == 0 || age > catchUpTimeout; c.done {
		c.goals = nil
		return 0, nil
	}
	return behind, ask
}

func (c *catchUp) learn(committed map[ids.RangeID]uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.goals == nil {
		c.goals = map[ids.RangeID]uint64{}
	}
	for r, index := range committed {
		// Only the first answer counts, because a busy range always commits more.
		if _, known := c.goals[r]; !known {
			c.goals[r] = index
		}
	}
}

// committed asks leaders for the commit index of ranges. Ranges are left out if their leader does not answer
// or no longer leads.
func committed(ctx context.Context, rt *Router, ask map[ids.NodeID][]uint64) map[ids.RangeID]uint64 {
	replies := make(chan *pontoonpb.NodeStatusResponse, len(ask))
	for node, ranges := range ask {
		rt.askNode(ctx, node, &pontoonpb.NodeStatusRequest{Ranges: ranges}, func(resp *pontoonpb.NodeStatusResponse, err error) {
			if err != nil {
				resp = nil
			}
			replies <- resp
		})
	}
	out := map[ids.RangeID]uint64{}
	for range ask {
		select {
		case resp := <-replies:
			for _, s := range resp.GetReplicas() {
				if s.Leader == s.Node {
					out[ids.RangeID(s.GetRange().GetId())] = s.CommitIndex
				}
			}
		case <-ctx.Done():
			return out
		}
	}
	return out
}

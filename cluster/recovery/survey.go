package recovery

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	surveyTimeout = 10 * time.Second
	stepTimeout   = 5 * time.Minute
)

// survey is the cluster as its reachable nodes report it.
type survey struct {
	*Plan
	reports     map[ids.NodeID]*response
	members     map[ids.NodeID]Member // Removed includes fenced nodes
	unreachable []ids.NodeID          // members that are not removed
	ballot      uint64
	unfinished  bool
	replayed    []doom                    // the ranges that any unfinished recovery must rebuild
	accepted    []*pontoonpb.BatchInDoubt // fence.InDoubt of the highest ballot
	cleared     []clearance               // by any unfinished recovery
	seen        catalog.Counters
	authVersion uint64
}

func (v *survey) up(node ids.NodeID) bool { return v.reports[node] != nil }

// votes is up, but false for a node with a refused disk. That node stays a member and contributes its replicas. But it may
// lack committed entries, so a range that needs it for a quorum is rebuilt.
func (v *survey) votes(node ids.NodeID) bool { return v.up(node) && v.reports[node].RefusedBy == 0 }

// diverged reports whether a node's history conflicts with that of a surviving node.
func (v *survey) diverged(node ids.NodeID) bool {
	for _, r := range v.reports {
		if r.RefusedBy == node || slices.Contains(r.Diverged, node) {
			return true
		}
	}
	return false
}

func (v *survey) name(node ids.NodeID) string { return cmp.Or(v.members[node].Name, node.String()) }

// starved returns the leaderless ranges that have an unreachable voter, and whose reachable voters would be a
// quorum if they all had their replicas. A node lacks one if it learned of the range's split from a snapshot of
// the parent. Only a leader can send it one, so this may be permanent.
func (v *survey) starved() (out []*Range) {
	for _, g := range v.Ranges {
		down := func(r ids.ReplicaDesc) bool { return !r.Learner && !v.up(r.Node) }
		leads := func(r *Replica) bool { return slices.Contains(v.reports[r.Node].Leads, g.ID) }
		if !g.Quorum(g.Has) && g.Quorum(v.up) &&
			slices.ContainsFunc(g.Newest.Desc.Replicas, down) && !slices.ContainsFunc(g.Replicas, leads) {
			out = append(out, g)
		}
	}
	return out
}

func refuse(format string, args ...any) error {
	return status.Errorf(codes.FailedPrecondition, "pontoon: "+format, args...)
}

// call executes a step on a node.
func (s *Service) call(ctx context.Context, node ids.NodeID, req *request) (*response, error) {
	payload, err := json.Marshal(req)
	if err != nil {
		return nil, err
	}
	timeout := stepTimeout
	if req.Step == stepSurvey {
		timeout = surveyTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if node != s.cfg.Self {
		payload, err = transport.Call(ctx, s.cfg.Transport, node, transport.MethodRecovery, payload)
	} else {
		payload, err = s.callSelf(ctx, payload)
	}
	if err != nil {
		return nil, err
	}
	resp := &response{}
	return resp, json.Unmarshal(payload, resp)
}

func (s *Service) callSelf(ctx context.Context, payload []byte) ([]byte, error) {
	type result struct {
		payload []byte
		err     error
	}
	done := make(chan result, 1)
	s.handle(s.cfg.Self, payload, func(b []byte, err error) { done <- result{b, err} })
	select {
	case r := <-done:
		return r.payload, r.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// callEach executes steps concurrently, one for each node.
func (s *Service) callEach(
	ctx context.Context, reqs map[ids.NodeID]*request,
) (map[ids.NodeID]*response, map[ids.NodeID]error) {
	resps, errs := map[ids.NodeID]*response{}, map[ids.NodeID]error{}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for node, req := range reqs {
		wg.Go(func() {
			resp, err := s.call(ctx, node, req)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				errs[node] = err
			} else {
				resps[node] = resp
			}
		})
	}
	wg.Wait()
	return resps, errs
}

// survey asks every node that any reachable node knows of. It fails if a node neither responds nor is
// unreachable for all the others.
func (s *Service) survey(ctx context.Context) (*survey, error) {
	v := &survey{
		reports: map[ids.NodeID]*response{}, members: map[ids.NodeID]Member{s.cfg.Self: {ID: s.cfg.Self}},
		seen: catalog.Counters{Floor: catalog.NoFloor},
	}
	failed := map[ids.NodeID]error{}
	for {
		reqs := map[ids.NodeID]*request{}
		for id, m := range v.members {
			if !m.Removed && !v.up(id) && failed[id] == nil {
				reqs[id] = &request{Step: stepSurvey}
			}
		}
		if len(reqs) == 0 {
			break
		}
		resps, errs := s.callEach(ctx, reqs)
		maps.Copy(failed, errs)
		for id, r := range resps {
			v.add(id, r)
		}
	}
	if err := cmp.Or(ctx.Err(), failed[s.cfg.Self]); err != nil {
		return nil, err
	}
	return v, v.complete(failed)
}

func (v *survey) add(from ids.NodeID, r *response) {
	v.reports[from] = r
	if r.Fence.Ballot > v.ballot || r.Fence.Ballot == v.ballot && r.Fence.Unfinished {
		v.accepted = r.Fence.InDoubt
	}
	v.ballot, v.unfinished = max(v.ballot, r.Fence.Ballot), v.unfinished || r.Fence.Unfinished
	v.replayed = append(v.replayed, r.Fence.Doomed...)
	v.cleared = append(v.cleared, r.Fence.Cleared...)
	v.authVersion = max(v.authVersion, r.AuthVersion)
	v.seen.Revision, v.seen.Floor = max(v.seen.Revision, r.Seen.Revision), max(v.seen.Floor, r.Seen.Floor)
	v.seen.NextRange = max(v.seen.NextRange, r.Seen.NextRange)
	merge := func(m Member) {
		if old, known := v.members[m.ID]; known {
			m.Name, m.Removed = cmp.Or(old.Name, m.Name), old.Removed || m.Removed
			m.Unstarted = old.Unstarted && m.Unstarted
		}
		v.members[m.ID] = m
	}
	for _, m := range r.Members {
		merge(m)
	}
	for _, id := range r.Fence.Lost {
		merge(Member{ID: id, Removed: true})
	}
	for _, replica := range r.Replicas {
		for _, peer := range replica.Desc.Replicas {
			merge(Member{ID: peer.Node})
		}
	}
}

// complete classifies the nodes that did not respond, and makes the plan.
func (v *survey) complete(failed map[ids.NodeID]error) error {
	// A node that returns after an interrupted recovery may reach those that have not fenced it yet.
	maps.DeleteFunc(v.reports, func(id ids.NodeID, _ *response) bool { return v.members[id].Removed })
	for _, id := range slices.Sorted(maps.Keys(failed)) {
		m := v.members[id]
		if m.Removed {
			continue
		}
		for from, r := range v.reports {
			if slices.Contains(r.Connected, id) {
				return refuse("node %s is connected to %s but failed to report its replicas (%s): "+
					"repair the network or stop the node, then retry", v.name(id), v.name(from), message(failed[id]))
			}
		}
		if !m.Unstarted {
			v.unreachable = append(v.unreachable, id)
		}
	}
	var replicas []*Replica
	for _, id := range slices.Sorted(maps.Keys(v.reports)) {
		if !v.reports[id].HasMarks { // the handshake rejects it, but a node of 0.9.0 may relay for it
			return refuse("node %s runs a release older than 0.9.0, which cannot keep transactions whole or "+
				"tenants apart: upgrade it and retry", v.name(id))
		}
		if by := v.reports[id].RefusedBy; v.up(by) {
			return refuse("node %s has refused the data directory of %s: stop the one whose data you give up, then retry",
				v.name(by), v.name(id))
		}
		replicas = append(replicas, v.reports[id].Replicas...)
	}
	v.Plan = NewPlan(replicas)
	return nil
}

func message(err error) string { return status.Convert(err).Message() }

// stepError names the node on which a step failed, and keeps the error's code.
func (v *survey) stepError(step string, errs map[ids.NodeID]error) error {
	for _, id := range slices.Sorted(maps.Keys(errs)) {
		if status.Code(errs[id]) == codes.FailedPrecondition {
			return errs[id]
		}
	}
	for id, err := range errs {
		return fmt.Errorf("step %q failed on node %s: %s", step, v.name(id), message(err))
	}
	return nil
}

package nodechange

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// fakeCluster has the nodes n1 to n5. The placement group is on n1, n2 and n5, and range 7 on n1, n2 and n3. n1 leads both.
type fakeCluster struct {
	down      []uint64 // placement knows that these are unreachable
	mute      uint64   // this one does not respond, which placement has not noticed
	draining  []uint64
	states    map[uint64]pontoonpb.NodeState // of further nodes
	failed    replicaKey
	lag       time.Duration          // for which the replica of range 7 on n3 lacks committed entries
	connected time.Duration          // for which the judge's node still reaches those that are down
	problem   *pontoonpb.NodeProblem // of n2
	stuck     time.Duration          // for which a replica has nowhere to go
	shortfall string
	began     time.Time
}

func (f *fakeCluster) Plan(context.Context, *pontoonpb.PlanQuery) (*pontoonpb.PlanReply, error) {
	p := &pontoonpb.PlanReply{Shortfall: f.shortfall}
	for id := uint64(1); id <= 5; id++ {
		n := &pontoonpb.NodeStanding{Node: &pontoonpb.NodeRecord{Id: id, Name: fmt.Sprint("n", id)}, Live: !slices.Contains(f.down, id)}
		n.Node.State = f.states[id]
		if slices.Contains(f.draining, id) {
			n.Node.State = pontoonpb.NodeState_NODE_DRAINING
		}
		if f.failed.node == id {
			n.FailedRanges = []uint64{f.failed.rangeID}
		}
		p.Nodes = append(p.Nodes, n)
	}
	if time.Since(f.began) < f.stuck {
		p.Stuck = []*pontoonpb.PlanStep{{RangeId: 7, Node: 2}}
	}
	return p, nil
}

func (f *fakeCluster) info(id uint64, nodes ...uint64) *pontoonpb.RangeInfo {
	r := &pontoonpb.RangeInfo{Range: &pontoonpb.Descriptor{Id: id}, Leader: 1}
	for _, node := range nodes {
		r.Range.Replicas = append(r.Range.Replicas, &pontoonpb.ReplicaDescriptor{Node: node, Replica: node})
		status := &pontoonpb.ReplicaStatus{Node: node, Replica: node, CommitIndex: 100, LastIndex: 100}
		if node == 3 && time.Since(f.began) < f.lag {
			status.CommitIndex, status.LastIndex = 1, 1
		}
		if node != f.mute && !slices.Contains(f.down, node) {
			r.Replicas = append(r.Replicas, status)
		}
	}
	return r
}

func (f *fakeCluster) RangeList(context.Context, *pontoonpb.RangeListRequest) (*pontoonpb.RangeListResponse, error) {
	return &pontoonpb.RangeListResponse{Ranges: []*pontoonpb.RangeInfo{f.info(7, 1, 2, 3)}}, nil
}

func (f *fakeCluster) RangeShow(context.Context, *pontoonpb.RangeShowRequest) (*pontoonpb.RangeShowResponse, error) {
	return &pontoonpb.RangeShowResponse{Range: f.info(1, 1, 2, 5)}, nil
}

func (f *fakeCluster) Overview(context.Context, *pontoonpb.OverviewRequest) (*pontoonpb.OverviewResponse, error) {
	n2 := &pontoonpb.NodeOverview{Standing: &pontoonpb.NodeStanding{Node: &pontoonpb.NodeRecord{Id: 2}}}
	if f.problem != nil {
		n2.Problems = append(n2.Problems, f.problem)
	}
	return &pontoonpb.OverviewResponse{Leader: 1, Nodes: []*pontoonpb.NodeOverview{n2}}, nil
}

func (f *fakeCluster) Settings(context.Context, *pontoonpb.SettingsRequest) (*pontoonpb.SettingsResponse, error) {
	return &pontoonpb.SettingsResponse{}, nil
}

// parseRequest reads a state, the digits of the nodes, and flags.
func parseRequest(text string) *pontoonpb.SetNodeState {
	words := strings.Fields(text)
	r := &pontoonpb.SetNodeState{
		State: pontoonpb.NodeState(pontoonpb.NodeState_value["NODE_"+words[0]]),
		Force: slices.Contains(words, "force"), BestEffort: slices.Contains(words, "best-effort"),
	}
	r.Node = uint64(words[1][0] - '0')
	for _, digit := range words[1][1:] {
		r.Others = append(r.Others, uint64(digit-'0'))
	}
	return r
}

func TestVerdicts(t *testing.T) {
	blocksRestart, blocksPeers := &pontoonpb.NodeProblem{BlocksRestart: true}, &pontoonpb.NodeProblem{BlocksPeers: true}
	leaves := fakeCluster{states: map[uint64]pontoonpb.NodeState{2: leaving, 4: gone}}
	for name, tc := range map[string]struct {
		cluster          fakeCluster
		request          string
		refusal, warning string
		safeToStop       bool
	}{
		"drain":                       {request: "DRAINING 2"},
		"drained":                     {cluster: fakeCluster{draining: []uint64{2}}, request: "DRAINING 2", safeToStop: true},
		"drained, but it leads":       {cluster: fakeCluster{draining: []uint64{1}}, request: "DRAINING 1"},
		"drained, and a peer down":    {cluster: fakeCluster{draining: []uint64{2}, down: []uint64{3}}, request: "DRAINING 2", refusal: "undrain"},
		"a peer is drained":           {cluster: fakeCluster{draining: []uint64{3}}, request: "DRAINING 2", warning: "same time as n3"},
		"a peer is down":              {cluster: fakeCluster{down: []uint64{3}}, request: "DRAINING 2", refusal: "(7); restart these nodes first: n3"},
		"force is not for drains":     {cluster: fakeCluster{down: []uint64{3}}, request: "DRAINING 2 force", refusal: "cannot stop n2"},
		"drain anyway":                {cluster: fakeCluster{down: []uint64{3}}, request: "DRAINING 2 best-effort", warning: "cannot stop n2"},
		"a peer has just stopped":     {cluster: fakeCluster{mute: 3}, request: "DRAINING 2", refusal: "1 range has no quorum (7)"},
		"a placement voter is down":   {cluster: fakeCluster{down: []uint64{5}}, request: "DRAINING 2", refusal: "1 range has no quorum (1)"},
		"an unrelated node is down":   {cluster: fakeCluster{down: []uint64{4}}, request: "DRAINING 2"},
		"quorum is lost already":      {cluster: fakeCluster{down: []uint64{2}, mute: 1}, request: "DRAINING 3"},
		"a peer's replica failed":     {cluster: fakeCluster{failed: replicaKey{7, 3}}, request: "DRAINING 2", refusal: "no quorum (7)"},
		"a placement replica failed":  {cluster: fakeCluster{failed: replicaKey{1, 5}}, request: "DRAINING 2", refusal: "no quorum (1)"},
		"its own replica failed":      {cluster: fakeCluster{failed: replicaKey{7, 3}}, request: "DRAINING 3"},
		"a peer lags":                 {cluster: fakeCluster{lag: time.Minute}, request: "DRAINING 2", refusal: "caught up: n3"},
		"a peer lags briefly":         {cluster: fakeCluster{lag: time.Second}, request: "DRAINING 2"},
		"it lags itself":              {cluster: fakeCluster{lag: time.Minute}, request: "DRAINING 3"},
		"it cannot restart":           {cluster: fakeCluster{problem: blocksRestart}, request: "DRAINING 2", refusal: "cannot restart n2 safely: n2"},
		"another cannot restart":      {cluster: fakeCluster{problem: blocksRestart}, request: "DRAINING 1"},
		"a peer would reject it":      {cluster: fakeCluster{problem: blocksPeers}, request: "DRAINING 1", refusal: "cannot restart n1 safely: n2"},
		"a harmless problem":          {cluster: fakeCluster{problem: &pontoonpb.NodeProblem{Severe: true}}, request: "DRAINING 2"},
		"drain a leaving node":        {cluster: leaves, request: "DRAINING 2 force best-effort", refusal: "n2 is being decommissioned"},
		"drain beside a leaving node": {cluster: leaves, request: "DRAINING 3"},
		"cancel a decommission":       {cluster: leaves, request: "UP 2", warning: "cancels the decommission of n2"},
		"repeat a decommission":       {cluster: leaves, request: "LEAVING 2"},
		"undrain":                     {cluster: fakeCluster{draining: []uint64{2}, down: []uint64{2, 3}}, request: "UP 2"},
		"undrain a removed node":      {cluster: leaves, request: "UP 4", refusal: "n4 has been removed"},
		"decommission a removed node": {cluster: leaves, request: "LEAVING 34", refusal: "n4 has been removed"},
		"repeat a removal":            {cluster: leaves, request: "GONE 4"},
		"decommission":                {request: "LEAVING 23"},
		"decommission a stopped node": {cluster: fakeCluster{down: []uint64{3}}, request: "LEAVING 23 force best-effort", refusal: "--lost"},
		"decommission all":            {request: "LEAVING 12345 force best-effort", refusal: "no other live node"},
		"too few would remain":        {cluster: fakeCluster{down: []uint64{4}}, request: "LEAVING 23 best-effort", refusal: "--force"},
		"accept fewer replicas":       {cluster: fakeCluster{down: []uint64{4}}, request: "LEAVING 23 force"},
		"no space":                    {cluster: fakeCluster{shortfall: "no space"}, request: "LEAVING 2 force", refusal: "no space"},
		"move what fits":              {cluster: fakeCluster{shortfall: "no space"}, request: "LEAVING 2 best-effort"},
		"nowhere to go":               {cluster: fakeCluster{stuck: time.Minute}, request: "LEAVING 2", refusal: "range 7 off n2"},
		"briefly nowhere to go":       {cluster: fakeCluster{stuck: time.Second}, request: "LEAVING 2"},
		"remove":                      {cluster: fakeCluster{down: []uint64{3, 4}}, request: "GONE 34"},
		"remove a live node":          {request: "GONE 3 force", refusal: "still live"},
		"only the leader misses it":   {cluster: fakeCluster{down: []uint64{3}, connected: time.Minute}, request: "GONE 3", refusal: "still live"},
		"it has just failed":          {cluster: fakeCluster{down: []uint64{3}, connected: time.Second}, request: "GONE 3"},
		"a range needs it":            {cluster: fakeCluster{down: []uint64{2, 3}}, request: "GONE 3 best-effort", refusal: "outage permanent"},
		"accept the outage":           {cluster: fakeCluster{down: []uint64{2, 3}}, request: "GONE 3 force", warning: "outage permanent"},
		"the outage is elsewhere":     {cluster: fakeCluster{down: []uint64{2, 3, 4}}, request: "GONE 4"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := &tc.cluster
				f.began = time.Now()
				connected := func(n ids.NodeID) bool {
					return !slices.Contains(f.down, uint64(n)) || time.Since(f.began) < f.connected
				}
				preview, err := Judge{f, connected}.Check(t.Context(), &pontoonpb.PlanQuery{Suppose: parseRequest(tc.request)})
				if err != nil {
					t.Fatal(err)
				}
				got := preview.Verdict
				has := func(text, want string) bool { return strings.Contains(text, want) && (text == "") == (want == "") }
				if !has(got.Refusal, tc.refusal) || !has(strings.Join(got.Warnings, " "), tc.warning) || got.SafeToStop != tc.safeToStop {
					t.Errorf("got %v, want the refusal %q, the warning %q, and safe to stop: %v", got, tc.refusal, tc.warning, tc.safeToStop)
				}
			})
		})
	}
}

// TestQuorumWhileVotersChange: node 5 replaces node 4, and nodes 3 and 4 are down. Of the new voters three
// respond, but of the old ones only two of four.
func TestQuorumWhileVotersChange(t *testing.T) {
	r := (&fakeCluster{mute: 4}).info(7, 1, 2, 3, 4, 5)
	r.Range.Replicas[3].Leaving = true
	if !hasQuorum(r) {
		t.Error("no quorum with four of five replicas")
	}
	if hasQuorum(r, 3) {
		t.Error("a quorum with two of the four old voters")
	}
}

func TestEveryRefusedTransitionIsExplained(t *testing.T) {
	for from := up; from <= gone; from++ {
		for to := up; to <= gone; to++ {
			if !transitions[transition{from, to}] && whyNot[from] == "" {
				t.Errorf("whyNot has no reason against the transition from %v to %v", from, to)
			}
		}
	}
}

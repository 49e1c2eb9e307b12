package admincmd

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/pontoon-kv/pontoon/cluster/nodechange"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/control"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// fakeCluster is a cluster of four nodes, n1 to n4 with the ids a to d. It has the user ranges 3 and 4, which
// meet at "m". Whenever a command asks for the state, placement does one step of the requested work. So the
// output depends on nothing but the commands.
type fakeCluster struct {
	pontoonpb.UnimplementedAdminServer
	pb.UnimplementedClusterServer
	pb.UnimplementedMaintenanceServer
	mu       sync.Mutex
	nodes    []*pontoonpb.NodeStanding
	ranges   []*pontoonpb.RangeInfo
	jobs     []*pontoonpb.JobRecord
	settings map[string][]byte
	nextID   uint64
	nextJob  uint64
	// What may be wrong.
	silent    uint64 // node
	unheard   uint64 // node that has not reported to placement yet
	reportsIn int    // plans until it has; 0: never
	errors    []string
	alarm     bool
	planErr   error
	stuck     bool // placement makes no progress
	stops     bool // a node becomes silent once it is leaving
	stranded  bool // a replica cannot leave its node
	// shortfall is that of all previews.
	shortfall string
	// debugging is for how long a node's log level has changed, in milliseconds.
	debugging int64
	// upgrade is how far an upgrade is: "old" (the last node runs an earlier release), "follower" or
	// "unfinished".
	upgrade string
}

func newFakeCluster() *fakeCluster {
	f := &fakeCluster{settings: map[string][]byte{}, nextID: 5, nextJob: 1}
	for i, name := range []string{"n1", "n2", "n3", "n4"} {
		f.nodes = append(f.nodes, &pontoonpb.NodeStanding{
			Node: &pontoonpb.NodeRecord{
				Id: uint64(10 + i), Name: name, PeerUrls: []string{"http://" + name + ":2380"}, ClientUrls: []string{"http://" + name + ":2379"},
				Labels: map[string]string{"zone": string("xyz"[i%3])},
			},
			CapacityBytes: 100 << 30, FreeBytes: 60 << 30, Writes: 2.5, Reads: 1000, Version: "0.2.0",
		})
	}
	f.add(2, ids.SystemSpan.Start, ids.SystemSpan.End, 10, 11, 12)
	f.add(3, ids.UserSpace.Start, ids.UserKey([]byte("m")), 10, 11, 12)
	f.add(4, ids.UserKey([]byte("m")), ids.UserSpace.End, 11, 12, 13)
	return f
}

// add makes a range with replicas on these nodes. The first node leads it.
func (f *fakeCluster) add(id uint64, start, end []byte, nodes ...uint64) {
	d := &pontoonpb.Descriptor{Id: id, Start: start, End: end, Generation: 4}
	for i, n := range nodes {
		d.Replicas = append(d.Replicas, &pontoonpb.ReplicaDescriptor{Node: n, Replica: uint64(i + 1)})
	}
	f.ranges = append(f.ranges, &pontoonpb.RangeInfo{Range: d, Leader: nodes[0], Term: 7})
}

// info returns a range together with the state of its replicas.
func (f *fakeCluster) info(r *pontoonpb.RangeInfo, count bool) *pontoonpb.RangeInfo {
	out := proto.Clone(r).(*pontoonpb.RangeInfo)
	out.SizeBytes, out.Keys, out.AppliedRevision, out.ResolvedRevision, out.GcFloor = 3<<20, -1, 20, 21, 2
	if count {
		out.Keys = 77
	}
	out.Load = &pontoonpb.RangeLoad{Writes: 5, Reads: 6, WriteBytes: 5 << 10, ReadBytes: 6 << 10}
	for _, rep := range r.Range.Replicas {
		if rep.Node != f.silent {
			out.Replicas = append(out.Replicas, &pontoonpb.ReplicaStatus{
				Node: rep.Node, Replica: rep.Replica, Leader: r.Leader, Term: r.Term, CommitIndex: 12, AppliedIndex: 11, LastIndex: 13,
				AppliedRevision: 20, SizeBytes: 3 << 20, Load: &pontoonpb.RangeLoad{Writes: 5, Reads: 6},
			})
		}
	}
	return out
}

func (f *fakeCluster) MemberList(context.Context, *pb.MemberListRequest) (*pb.MemberListResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	resp := &pb.MemberListResponse{}
	for _, n := range f.nodes {
		resp.Members = append(resp.Members, &pb.Member{ID: n.Node.Id, Name: n.Node.Name})
	}
	return resp, nil
}

func (f *fakeCluster) Overview(context.Context, *pontoonpb.OverviewRequest) (*pontoonpb.OverviewResponse, error) {
	return &pontoonpb.OverviewResponse{Leader: 10}, nil
}

func (f *fakeCluster) Status(context.Context, *pb.StatusRequest) (*pb.StatusResponse, error) {
	return &pb.StatusResponse{Header: &pb.ResponseHeader{ClusterId: 255, Revision: 21}, Leader: 10}, nil
}

func (f *fakeCluster) Memory(context.Context, *pontoonpb.MemoryRequest) (*pontoonpb.MemoryResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return &pontoonpb.MemoryResponse{Errors: f.errors, Nodes: []*pontoonpb.NodeMemory{
		{
			Node: 10, Limit: 496 << 20,
			Classes: []*pontoonpb.MemoryClass{
				{Name: "system"}, {Name: "writes", Granted: 40 << 10, Most: 434 << 20},
				{Name: "lists", Granted: 200 << 20, Most: 372 << 20, Waiting: 3, Refused: 7},
			},
			Lists: []*pontoonpb.MemoryFlow{
				{
					Client: "10.0.0.7", Prefix: []byte("/registry/pods/"),
					Granted: 200 << 20, Waiting: 2, WaitedMs: 2500,
				},
				{Client: "alice", Prefix: []byte{0}, Waiting: 1, WaitedMs: 100},
			},
			Clients: []*pontoonpb.MemoryClient{
				{Address: "10.0.0.7:51002", Unsent: 200 << 20, StalledMs: 8000},
			},
		},
		{Node: 11, Classes: []*pontoonpb.MemoryClass{{Name: "writes", Granted: 1}}},
	}}, nil
}

// Heat has four rows of three minutes, of which no node knows the first.
func (f *fakeCluster) Heat(_ context.Context, r *pontoonpb.HeatRequest) (*pontoonpb.HeatResponse, error) {
	rows := [][]byte{r.Key, []byte("/a/hot/"), []byte("/a/hot/5"), []byte("/a/hot0")}
	resp := &pontoonpb.HeatResponse{
		Columns: []*pontoonpb.HeatColumn{
			{FromUnix: 1_800_000_000, ToUnix: 1_800_000_060},
			{FromUnix: 1_800_000_060, ToUnix: 1_800_000_120},
			{FromUnix: 1_800_000_120, ToUnix: 1_800_000_180},
		},
		Heat:   []float32{-1, 0, 0, -1, 1000, 500, -1, 1000, 1500, -1, 20, 980},
		Errors: f.errors,
	}
	for _, start := range rows {
		resp.Rows = append(resp.Rows, &pontoonpb.HeatRow{Start: start})
	}
	return resp, nil
}

func (f *fakeCluster) RangeList(_ context.Context, r *pontoonpb.RangeListRequest) (*pontoonpb.RangeListResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	resp := &pontoonpb.RangeListResponse{ClusterId: 255, Revision: 21, Errors: f.errors}
	for _, info := range f.ranges {
		if info.Range.Id > 2 || !r.UserOnly {
			resp.Ranges = append(resp.Ranges, f.info(info, r.CountKeys))
		}
	}
	return resp, nil
}

// find returns the position of a range in the list, or -1.
func (f *fakeCluster) find(id uint64, key []byte) int {
	return slices.IndexFunc(f.ranges, func(r *pontoonpb.RangeInfo) bool {
		if id != 0 {
			return r.Range.Id == id
		}
		return bytes.Compare(r.Range.Start, key) <= 0 && bytes.Compare(key, r.Range.End) < 0
	})
}

func keyOrLease(key []byte, lease int64) []byte {
	if lease != 0 {
		return ids.LeaseKey(lease)
	}
	return ids.UserKey(key)
}

func (f *fakeCluster) RangeShow(_ context.Context, r *pontoonpb.RangeShowRequest) (*pontoonpb.RangeShowResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if r.RangeId == 1 {
		d := &pontoonpb.Descriptor{Id: 1, Replicas: f.ranges[0].Range.Replicas}
		info := &pontoonpb.RangeInfo{Range: d, Leader: 10, Term: 2, Keys: -1}
		for _, rep := range d.Replicas {
			if rep.Node != f.silent {
				info.Replicas = append(info.Replicas, &pontoonpb.ReplicaStatus{Node: rep.Node, Replica: rep.Replica, Leader: 10, Term: 2})
			}
		}
		return &pontoonpb.RangeShowResponse{Range: info}, nil
	}
	i := f.find(r.RangeId, keyOrLease(r.Key, r.Lease))
	if i < 0 {
		return nil, status.Errorf(codes.NotFound, "there is no range %d", r.RangeId)
	}
	resp := &pontoonpb.RangeShowResponse{Range: f.info(f.ranges[i], r.CountKeys), Errors: f.errors}
	f.work()
	return resp, nil
}

// says stands for the sentences in which a cluster describes a change. Commands print them unchanged.
func says(preview bool, format string, args ...any) []string {
	stage := "done"
	if preview {
		stage = "preview"
	}
	return []string{fmt.Sprintf("<%s: %s>", stage, fmt.Sprintf(format, args...))}
}

func (f *fakeCluster) RangeSplit(_ context.Context, r *pontoonpb.RangeSplitRequest) (*pontoonpb.RangeChangeResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	key := keyOrLease(r.Key, r.Lease)
	if r.RangeId != 0 {
		key = map[uint64][]byte{2: ids.LeaseKey(77), 4: ids.UserKey([]byte("t"))}[r.RangeId]
	}
	i := f.find(0, key)
	was := f.ranges[i]
	resp := &pontoonpb.RangeChangeResponse{Before: []*pontoonpb.Descriptor{was.Range}}
	if bytes.Equal(was.Range.Start, key) {
		resp.After, resp.Lines = resp.Before, says(r.Preview, "range %d starts at %s", was.Range.Id, ids.KeyString(key))
		return resp, nil
	}
	left, right := proto.Clone(was).(*pontoonpb.RangeInfo), proto.Clone(was).(*pontoonpb.RangeInfo)
	left.Range.End, right.Range.Start = key, key
	right.Range.Id = 0
	resp.After = []*pontoonpb.Descriptor{left.Range, right.Range}
	resp.Lines = says(r.Preview, "split range %d at %s", was.Range.Id, ids.KeyString(key))
	if !r.Preview {
		right.Range.Id = f.nextID
		f.nextID++
		f.ranges = slices.Replace(f.ranges, i, i+1, left, right)
	}
	return resp, nil
}

func (f *fakeCluster) RangeMerge(_ context.Context, r *pontoonpb.RangeMergeRequest) (*pontoonpb.RangeChangeResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	i := f.find(r.RangeId, nil)
	if i == len(f.ranges)-1 {
		return nil, status.Errorf(codes.FailedPrecondition, "range %d has no neighbour", r.RangeId)
	}
	left, right := f.ranges[i], f.ranges[i+1]
	whole := proto.Clone(left).(*pontoonpb.RangeInfo)
	whole.Range.End = right.Range.End
	if !r.Preview {
		f.ranges = slices.Replace(f.ranges, i, i+2, whole)
	}
	return &pontoonpb.RangeChangeResponse{
		Before: []*pontoonpb.Descriptor{left.Range, right.Range}, After: []*pontoonpb.Descriptor{whole.Range},
		Lines: says(r.Preview, "merge ranges %d and %d", left.Range.Id, right.Range.Id),
	}, nil
}

func (f *fakeCluster) RangeTransfer(_ context.Context, r *pontoonpb.RangeTransferRequest) (*pontoonpb.RangeChangeResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	info := f.ranges[f.find(r.RangeId, nil)]
	if !slices.ContainsFunc(info.Range.Replicas, func(d *pontoonpb.ReplicaDescriptor) bool { return d.Node == r.To }) {
		return nil, status.Errorf(codes.FailedPrecondition, "range %d has no voter on node n%d", r.RangeId, r.To-9)
	}
	if !r.Preview && !f.stuck {
		info.Leader = r.To
	}
	return &pontoonpb.RangeChangeResponse{
		Before: []*pontoonpb.Descriptor{info.Range}, After: []*pontoonpb.Descriptor{info.Range},
		Lines: says(r.Preview, "transfer range %d to node %x", r.RangeId, r.To),
	}, nil
}

func (f *fakeCluster) RangeCheck(_ context.Context, r *pontoonpb.RangeCheckRequest) (*pontoonpb.RangeCheckResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	at := f.find(r.RangeId, nil)
	if at < 0 {
		return nil, status.Errorf(codes.NotFound, "there is no range %d", r.RangeId)
	}
	d := f.ranges[at].Range
	resp := &pontoonpb.RangeCheckResponse{Range: d, Index: 40, Verdict: pontoonpb.RangeCheckResponse_SAME}
	for _, rep := range d.Replicas {
		h := &pontoonpb.ReplicaHash{Node: rep.Node, Replica: rep.Replica, Hash: 0xabc + d.Id}
		switch {
		case rep.Node == f.silent:
			h.Hash, h.Error = 0, "cannot be reached"
		case f.alarm && rep.Node == 13:
			h.Hash, h.Odd = 1, true
			resp.Verdict, resp.Repair = pontoonpb.RangeCheckResponse_DIFFERENT, "replica 3 on node d is removed; placement adds another"
		}
		resp.Replicas = append(resp.Replicas, h)
	}
	return resp, nil
}

func (f *fakeCluster) RangeMove(_ context.Context, r *pontoonpb.RangeMoveRequest) (*pontoonpb.RangeChangeResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	before := f.ranges[f.find(r.RangeId, nil)].Range
	after := proto.Clone(before).(*pontoonpb.Descriptor)
	for _, rep := range after.Replicas {
		if rep.Node == r.From {
			rep.Node = r.To
		}
	}
	resp := &pontoonpb.RangeChangeResponse{Before: []*pontoonpb.Descriptor{before}, After: []*pontoonpb.Descriptor{after}}
	resp.Lines = says(r.Preview, "move range %d from node %x to node %x", r.RangeId, r.From, r.To)
	if !r.Preview {
		resp.Job = f.nextJob
		f.nextJob++
		f.jobs = append(f.jobs, &pontoonpb.JobRecord{
			Id: resp.Job, Kind: "move", RangeId: r.RangeId, From: r.From, To: r.To, CreatedUnix: 1_800_000_000,
		})
	}
	return resp, nil
}

// Plan adds the server's verdict to the preview of a node's state.
func (f *fakeCluster) Plan(ctx context.Context, q *pontoonpb.PlanQuery) (*pontoonpb.PlanReply, error) {
	if q.Suppose == nil || len(q.Suppose.Labels) > 0 {
		return unjudged{f}.Plan(ctx, q)
	}
	connected := func(ids.NodeID) bool { return false }
	return nodechange.Judge{Cluster: unjudged{f}, Connected: connected}.Check(ctx, q)
}

// unjudged is the cluster without verdicts.
type unjudged struct{ *fakeCluster }

func (f unjudged) Plan(_ context.Context, q *pontoonpb.PlanQuery) (*pontoonpb.PlanReply, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.reportsIn--; f.reportsIn == 0 {
		f.unheard = 0
	}
	if f.planErr != nil {
		return nil, f.planErr
	}
	if q.GetQuotas() {
		return &pontoonpb.PlanReply{Quotas: f.quotasLocked()}, nil
	}
	p := &pontoonpb.PlanReply{Tolerance: 1, ToleranceAfter: 1, Jobs: f.jobs}
	for _, n := range f.nodes {
		if n.Node.Id != f.silent && n.Node.State == pontoonpb.NodeState_NODE_GONE {
			p.AuditCopied = append(p.AuditCopied, n.Node.Id)
		}
	}
	if f.silent != 0 {
		p.Tolerance, p.ToleranceAfter = 0, 0
	}
	p.FaultTolerance = &pontoonpb.FaultTolerance{Nodes: p.Tolerance, Text: humanize.Count(p.Tolerance, "node failure")}
	if len(q.SupposeSettings) > 0 {
		p.FaultToleranceAfter = &pontoonpb.FaultTolerance{Nodes: p.Tolerance}
		if set, _ := control.SettingsOf(balancer.Settings{}, q.SupposeSettings[0].Value, nil); set.Replicas == 1 || set.Replicas == 2 {
			p.FaultToleranceAfter.Nodes = 0
		}
	}
	for _, n := range f.nodes {
		n := proto.Clone(n).(*pontoonpb.NodeStanding)
		n.Live = n.Node.Id != f.silent
		if !n.Live {
			n.SilentMs = 90_000
		}
		if f.stops && n.Node.State == pontoonpb.NodeState_NODE_LEAVING {
			f.silent = n.Node.Id
		}
		for _, r := range f.ranges {
			if r.Leader == n.Node.Id {
				n.Leaders++
			}
			if slices.ContainsFunc(r.Range.Replicas, func(d *pontoonpb.ReplicaDescriptor) bool { return d.Node == n.Node.Id }) {
				n.Replicas++
				n.Bytes += 3 << 20
			}
		}
		if n.Node.Id == f.unheard {
			if f.reportsIn > 0 {
				n.Node.DiskId = 1 // it has registered, so a report is to be expected
			}
			n.CapacityBytes, n.FreeBytes, n.Leaders, n.Writes, n.Reads = 0, 0, 0, 0, 0
		}
		p.Nodes = append(p.Nodes, n)
	}
	f.upgradeLocked(p)
	f.shortfallLocked(q, p)
	if set := q.Suppose; set != nil {
		p.Says = says(true, "set node %x to %v", set.Node, set.State)
	}
	if q.Suppose.GetState() == pontoonpb.NodeState_NODE_LEAVING {
		if f.stranded {
			p.Stuck = []*pontoonpb.PlanStep{{RangeId: 4, Node: q.Suppose.Node, Reason: "zone y has no other node"}}
		}
	}
	if q.RangeId != 0 || q.Node != 0 {
		p.Lines = []string{"why it is so", "next: nothing"}
	}
	for _, j := range f.jobs {
		p.UnderWay = append(p.UnderWay, &pontoonpb.PlanStep{
			Kind: "add-learner", RangeId: j.RangeId, Node: j.To, Scheduler: "job", Reason: "an operator wants it", SinceMs: 12_000,
		})
	}
	p.Steps = []*pontoonpb.PlanStep{
		{Kind: "split", RangeId: 3, Key: ids.UserKey([]byte("f")), Scheduler: "split", Reason: "it has 70 MiB"},
		{Kind: "merge", RangeId: 3, Other: 4, Scheduler: "merge", Reason: "both are small"},
		{Kind: "promote", RangeId: 4, Node: 13, Remove: 11, Scheduler: "finish", Reason: "the copy is complete"},
	}
	p.Refusals = append(p.Refusals, &pontoonpb.PlanStep{RangeId: 2, Node: 12, Scheduler: "replicas", Reason: "its disk is full"})
	p.MoreRefusals, p.History = 2, fakeHistory(q)
	f.work()
	return p, nil
}

// work does one step of all requested changes.
func (f *fakeCluster) work() {
	if f.stuck {
		return
	}
	f.jobs = slices.DeleteFunc(slices.Clone(f.jobs), func(j *pontoonpb.JobRecord) bool {
		return f.shift(f.ranges[f.find(j.RangeId, nil)], j.From, j.To)
	})
	for _, n := range f.nodes {
		if n.Node.State == pontoonpb.NodeState_NODE_UP || n.Node.State == pontoonpb.NodeState_NODE_GONE {
			continue
		}
		for _, r := range f.ranges {
			if r.Leader == n.Node.Id {
				r.Leader = r.Range.Replicas[slices.IndexFunc(r.Range.Replicas, func(d *pontoonpb.ReplicaDescriptor) bool {
					return d.Node != n.Node.Id && f.nodes[d.Node-10].Node.State == pontoonpb.NodeState_NODE_UP
				})].Node
				break
			}
			if i := slices.IndexFunc(r.Range.Replicas, func(d *pontoonpb.ReplicaDescriptor) bool { return d.Node == n.Node.Id }); i >= 0 &&
				n.Node.State == pontoonpb.NodeState_NODE_LEAVING {
				r.Range.Replicas = slices.Delete(r.Range.Replicas, i, i+1)
				break
			}
		}
		emptied := !slices.ContainsFunc(f.ranges, func(r *pontoonpb.RangeInfo) bool {
			return slices.ContainsFunc(r.Range.Replicas, func(d *pontoonpb.ReplicaDescriptor) bool { return d.Node == n.Node.Id })
		})
		if emptied && n.Node.State == pontoonpb.NodeState_NODE_LEAVING {
			n.Node.State = pontoonpb.NodeState_NODE_GONE
		}
	}
}

// shift does one step of a move: it adds a learner, gives it a vote, or removes the old replica. It reports
// whether that was the last step.
func (f *fakeCluster) shift(r *pontoonpb.RangeInfo, from, to uint64) bool {
	d := proto.Clone(r.Range).(*pontoonpb.Descriptor)
	defer func() { r.Range = d }()
	i := slices.IndexFunc(d.Replicas, func(d *pontoonpb.ReplicaDescriptor) bool { return d.Node == to })
	switch {
	case i < 0:
		d.Replicas = append(d.Replicas, &pontoonpb.ReplicaDescriptor{Node: to, Replica: 9, Learner: true})
	case d.Replicas[i].Learner:
		d.Replicas[i].Learner = false
	default:
		d.Replicas = slices.DeleteFunc(d.Replicas, func(d *pontoonpb.ReplicaDescriptor) bool { return d.Node == from })
		return true
	}
	return false
}

func (f *fakeCluster) NodeState(_ context.Context, s *pontoonpb.SetNodeState) (*pontoonpb.NodeVerdict, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, n := range f.nodes {
		if n.Node.Id == s.Node || slices.Contains(s.Others, n.Node.Id) {
			n.Node.State = s.State
		}
	}
	return &pontoonpb.NodeVerdict{}, nil // as 0.9.0 does
}

func (f *fakeCluster) JobEnd(_ context.Context, r *pontoonpb.EndJob) (*pontoonpb.Recorded, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.jobs = slices.DeleteFunc(slices.Clone(f.jobs), func(j *pontoonpb.JobRecord) bool { return j.Id == r.Id })
	return &pontoonpb.Recorded{}, nil
}

func (f *fakeCluster) Settings(context.Context, *pontoonpb.SettingsRequest) (*pontoonpb.SettingsResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	resp := &pontoonpb.SettingsResponse{}
	for name, value := range f.settings {
		resp.Settings = append(resp.Settings, &pontoonpb.SettingRecord{Name: name, Value: value})
	}
	return resp, nil
}

func (f *fakeCluster) SettingPut(_ context.Context, r *pontoonpb.SettingRecord) (*pontoonpb.Recorded, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.settings[r.Name] = r.Value
	return &pontoonpb.Recorded{}, nil
}

// quotasLocked returns the quotas among the settings. All of them are full.
func (f *fakeCluster) quotasLocked() (all []*pontoonpb.QuotaState) {
	for _, name := range slices.Sorted(maps.Keys(f.settings)) {
		if strings.HasPrefix(name, "quota/") && len(f.settings[name]) > 0 {
			all = append(all, &pontoonpb.QuotaState{
				Id: "7c1e09b4a2f0", Quota: name, Limits: f.settings[name], Bytes: 3 << 20, Keys: 1000, Writes: 12.7, Watchers: 2,
				Full: 1,
			})
		}
	}
	return all
}

// Audit answers with the same lines to every request, and with the request itself.
func (f *fakeCluster) Audit(_ context.Context, r *pontoonpb.AuditRequest) (*pontoonpb.AuditResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	resp := &pontoonpb.AuditResponse{Errors: f.errors, More: r.Limit < 6}
	asked, _ := json.Marshal(fmt.Sprintf("%q to %q, %s %s, %d to %d, %d lines",
		r.Key, r.RangeEnd, r.User, r.Method, r.SinceNs, r.UntilNs, r.Limit))
	for _, line := range []string{
		`"user":"alice","address":"10.0.0.7:4711","method":"KV/Put","keys":[{"key":"/a"}],` +
			`"revision":7,"code":"OK"`,
		`"address":"10.0.0.8:4711","method":"KV/Txn","keys":[{"key":"/a"},{"key":"\\xff","end":"\\x00"},` +
			`{"key":"/b","end":"/c","bytes":70}],"moreKeys":2,"code":"Unavailable","outcome":"unknown"`,
		`"certificate":"ops","serial":"1f","method":"Auth/UserGrantRole",` +
			`"request":{"user":"bob","role":"r"},"revision":7,"code":"OK","lost":12`,
		`"user":"bob","refusals":90`,
		`"lost":1`,
		`"method":"Asked","request":{"for":` + string(asked) + "}",
	} {
		resp.Lines = append(resp.Lines, []byte(`{"time":"2027-01-15T08:00:00.123456Z","node":"n1",`+line+"}"))
	}
	return resp, nil
}

// serve starts the cluster's server and returns its address.
func (f *fakeCluster) serve(t *testing.T, opts ...grpc.ServerOption) string {
	t.Helper()
	return f.serveAs(t, f, opts...)
}

// serveAs serves with another implementation of the admin service.
func (f *fakeCluster) serveAs(t *testing.T, a pontoonpb.AdminServer, opts ...grpc.ServerOption) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := grpc.NewServer(opts...)
	pontoonpb.RegisterAdminServer(s, a)
	pontoonpb.RegisterUsageServer(s, fakeUsage{})
	pb.RegisterClusterServer(s, f)
	pb.RegisterMaintenanceServer(s, f)
	go func() { _ = s.Serve(l) }()
	t.Cleanup(s.Stop)
	return l.Addr().String()
}

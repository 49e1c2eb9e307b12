package admin

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/router"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// nodeTimeout is how long the service waits for a node's status. Counting keys takes longer.
const (
	nodeTimeout      = 2 * time.Second
	nodeCountTimeout = 60 * time.Second
)

// RangeList implements pontoonpb.AdminServer.
func (s *Service) RangeList(
	ctx context.Context, r *pontoonpb.RangeListRequest,
) (*pontoonpb.RangeListResponse, error) {
	span := ids.Span{Start: ids.SystemSpan.Start, End: ids.UserSpace.End}
	switch {
	case len(r.Key) > 0:
		span = ids.UserSpan(r.Key, r.RangeEnd)
	case r.UserOnly:
		span = ids.UserSpace
	}
	ds, err := s.finder.lookUp(ctx, span)
	if err != nil {
		return nil, s.deps.ClusterError(ctx, err)
	}
	ds = slices.DeleteFunc(slices.Clone(ds), func(d *ids.Descriptor) bool { return !d.Span.Overlaps(span) })
	infos, errs := s.describe(ctx, ds, r.CountKeys)
	h := s.deps.Header()
	return &pontoonpb.RangeListResponse{
		ClusterId: h.ClusterId, NodeId: h.MemberId, Revision: h.Revision, Ranges: infos, Errors: errs,
	}, nil
}

// RangeShow implements pontoonpb.AdminServer.
func (s *Service) RangeShow(
	ctx context.Context, r *pontoonpb.RangeShowRequest,
) (*pontoonpb.RangeShowResponse, error) {
	key, err := namedKey(r.Key, r.Lease)
	if r.RangeId == 0 && err != nil {
		return nil, err
	}
	var ds []*ids.Descriptor
	if r.RangeId != 0 {
		ds, err = s.finder.lookUpID(ctx, ids.RangeID(r.RangeId))
	} else {
		ds, err = s.finder.lookUp(ctx, ids.Span{Start: key, End: ids.Next(key)})
	}
	if err != nil {
		return nil, s.deps.ClusterError(ctx, err)
	}
	i := slices.IndexFunc(ds, func(d *ids.Descriptor) bool {
		if r.RangeId != 0 {
			return d.ID == ids.RangeID(r.RangeId)
		}
		return d.Span.Contains(key)
	})
	if i < 0 {
		if r.RangeId == 0 {
			return nil, status.Errorf(codes.NotFound, "pontoon: no range has the key %s", ids.KeyString(key))
		}
		return nil, errNoRange(r.RangeId)
	}
	infos, errs := s.describe(ctx, ds[i:i+1], r.CountKeys)
	return &pontoonpb.RangeShowResponse{Range: infos[0], Errors: errs}, nil
}

// describe asks all nodes that have replicas of the ranges, at once. errs has an entry for each node that did
// not answer.
func (s *Service) describe(
	parent context.Context, ds []*ids.Descriptor, countKeys bool,
) (infos []*pontoonpb.RangeInfo, errs []string) {
	timeout := nodeTimeout
	if countKeys {
		timeout = nodeCountTimeout
	}
	ctx, cancel := context.WithTimeout(parent, timeout)
	defer cancel()
	byNode := make(map[ids.NodeID][]uint64)
	for _, d := range ds {
		for _, r := range d.Replicas {
			byNode[r.Node] = append(byNode[r.Node], uint64(d.ID))
		}
	}
	type reply struct {
		node ids.NodeID
		resp *pontoonpb.NodeStatusResponse
		err  error
	}
	replies := make(chan reply, len(byNode))
	for node, ranges := range byNode {
		req := &pontoonpb.NodeStatusRequest{Ranges: ranges, CountKeys: countKeys}
		s.AskNode(ctx, node, req, func(resp *pontoonpb.NodeStatusResponse, err error) {
			replies <- reply{node, resp, err}
		})
	}
	replicas, failed := make(map[ids.RangeID][]*pontoonpb.ReplicaStatus), make(map[ids.NodeID]error)
	for range byNode {
		r := <-replies
		if r.err != nil {
			failed[r.node] = r.err
			continue
		}
		for _, s := range r.resp.Replicas {
			id := ids.RangeID(s.GetRange().GetId())
			if id == ids.PlacementRange { // a node does not report the ID of its placement replica
				i := slices.IndexFunc(ds, func(d *ids.Descriptor) bool { return d.ID == id })
				on, _ := ds[max(i, 0)].On(r.node)
				s.Replica = uint64(on.Replica)
			}
			replicas[id] = append(replicas[id], s)
		}
	}
	for _, d := range ds {
		infos = append(infos, summarize(d, replicas[d.ID]))
	}
	slices.SortFunc(infos, func(a, b *pontoonpb.RangeInfo) int {
		return bytes.Compare(a.Range.Start, b.Range.Start)
	})
	return infos, s.unanswered(parent, failed)
}

// unanswered returns a line for each node that did not answer: the reason, and since when the node is silent
// if placement knows. Each line begins with "node" and the node's name.
func (s *Service) unanswered(ctx context.Context, failed map[ids.NodeID]error) (lines []string) {
	if len(failed) == 0 {
		return nil
	}
	silent := map[ids.NodeID]time.Duration{}
	within, cancel := context.WithTimeout(ctx, nodeTimeout)
	defer cancel()
	p, _ := s.deps.Placement.Plan(within, &pontoonpb.PlanQuery{}) // without a placement leader, these times are unknown
	for _, n := range p.GetNodes() {
		silent[ids.NodeID(n.GetNode().GetId())] = time.Duration(n.GetSilentMs()) * time.Millisecond
	}
	for node, err := range failed {
		line := fmt.Sprintf("node %s %s", s.NodeName(ctx, node), whyNoAnswer(err))
		if d := silent[node].Round(time.Second); d > 0 {
			line += fmt.Sprintf(", last seen %v ago", d)
		}
		lines = append(lines, line)
	}
	slices.Sort(lines)
	return lines
}

// NodeName returns the name of a node, or its id if it has no name.
func (s *Service) NodeName(ctx context.Context, node ids.NodeID) string {
	members, _ := s.deps.Cluster.Members(ctx, false) // served from memory, without a quorum
	for _, m := range members {
		if m.ID == node && m.Name != "" {
			return m.Name
		}
	}
	return node.String()
}

// whyNoAnswer turns the error of a call to a node into a text for operators. The transport's own errors would
// not help them.
func whyNoAnswer(err error) string {
	var typed *ids.UnavailableError
	switch {
	case errors.As(err, &typed):
		return "is not responding: it is " + typed.Reason
	case router.IsContext(err):
		return "did not respond in time"
	case router.IsStatus(err):
		return "returned an error: " + status.Convert(err).Message()
	}
	return "cannot be reached"
}

// summarize describes a range by one of its replicas: the leader of the highest term. If there is no leader,
// it takes the replica that has applied most.
func summarize(d *ids.Descriptor, replicas []*pontoonpb.ReplicaStatus) *pontoonpb.RangeInfo {
	info := &pontoonpb.RangeInfo{
		Range: wire.DescriptorToProto(d), Keys: -1, Load: &pontoonpb.RangeLoad{}, Replicas: replicas,
	}
	slices.SortFunc(replicas, func(a, b *pontoonpb.ReplicaStatus) int { return cmp.Compare(a.Node, b.Node) })
	var speaker *pontoonpb.ReplicaStatus
	leads := func(s *pontoonpb.ReplicaStatus) bool { return s.Leader == s.Node }
	for _, s := range replicas {
		info.Load.Reads += s.Load.GetReads()
		info.Load.ReadBytes += s.Load.GetReadBytes()
		info.Load.Writes += s.Load.GetWrites()
		info.Load.WriteBytes += s.Load.GetWriteBytes()
		switch {
		case speaker == nil, leads(s) && !leads(speaker), leads(s) && s.Term > speaker.Term:
			speaker = s
		case !leads(speaker) && s.AppliedIndex > speaker.AppliedIndex:
			speaker = s
		}
	}
	if speaker == nil {
		return info
	}
	if leads(speaker) {
		info.Leader = speaker.Node
	}
	if speaker.GetRange().GetGeneration() > info.Range.Generation {
		info.Range = speaker.Range
	}
	info.Term, info.SizeBytes, info.Keys = speaker.Term, speaker.SizeBytes, speaker.Keys
	info.AppliedRevision, info.ResolvedRevision = speaker.AppliedRevision, speaker.ResolvedRevision
	info.GcFloor = speaker.GcFloor
	return info
}

// AskNode asks a node for the status of its replicas. The node may be this one. done is called once and must
// not block.
func (s *Service) AskNode(
	ctx context.Context, node ids.NodeID, req *pontoonpb.NodeStatusRequest,
	done func(*pontoonpb.NodeStatusResponse, error),
) {
	if node == s.deps.Node {
		if !s.deps.Tasks.Run(func(ctx context.Context) { done(s.answerNode(ctx, req)) }) {
			done(nil, &ids.UnavailableError{Reason: "closing, or overloaded"})
		}
		return
	}
	payload, err := proto.Marshal(req)
	if err != nil {
		done(nil, err)
		return
	}
	s.deps.Client.Go(ctx, node, router.CallNode, payload, func(b []byte, err error) {
		if err != nil {
			done(nil, err)
			return
		}
		resp := &pontoonpb.NodeStatusResponse{}
		done(resp, proto.Unmarshal(b, resp))
	})
}

// HandleNode serves transport.MethodNode: the status of this node's replicas.
func (s *Service) HandleNode(_ ids.NodeID, payload []byte, reply func([]byte, error)) {
	var req pontoonpb.NodeStatusRequest
	if err := proto.Unmarshal(payload, &req); err != nil {
		reply(nil, status.Errorf(codes.InvalidArgument, "malformed node status request: %v", err))
		return
	}
	answer := func(ctx context.Context) {
		resp, err := s.answerNode(ctx, &req)
		if err != nil {
			reply(nil, err)
			return
		}
		reply(proto.Marshal(resp))
	}
	if !s.deps.Tasks.Run(answer) {
		reply(nil, &ids.UnavailableError{Reason: "closing, or overloaded"})
	}
}

func (s *Service) nodeStatus(ctx context.Context, req *pontoonpb.NodeStatusRequest) *pontoonpb.NodeStatusResponse {
	resp := &pontoonpb.NodeStatusResponse{Node: uint64(s.deps.Node)}
	switch {
	case req.Hash != nil:
		return s.local.hash(ctx, req.Hash)
	case req.Memory:
		resp.Memory = s.nodeMemory()
	case req.Sizes != nil:
		resp.Sizes = s.local.sizes(req.Sizes)
	case req.RevisionAt != nil:
		resp.RevisionAt = s.nodeRevisionAt(req.RevisionAt)
	case req.Heat != nil:
		resp.Heat = s.nodeHeat(ctx, req.Heat)
	case req.Audit != nil:
		resp.Audit = s.nodeAudit(ctx, req.Audit)
	case req.Slow != nil:
		resp.Slow = s.nodeSlow(req.Slow)
	case req.Users != nil:
		resp.Users = nodeUsage(&s.deps)
	case req.Watchers != nil:
		resp.Watchers = s.nodeWatchers(req.Watchers)
	case req.Transactions != nil:
		resp.Transactions = s.nodeTransactions(ctx, req.Transactions)
	case req.ProposeSplit:
		return s.nodeSplitProposal(ctx, req.Ranges)
	case req.OldestRead:
		return s.nodeOldestRead()
	case req.Room:
		return s.nodeRoom()
	case req.Collect > 0:
		return s.local.collect(ctx, ids.Revision(req.Collect))
	case req.Log != nil || req.Debug != nil:
		return s.nodeProcess(ctx, req)
	default:
		s.addReplicas(req, resp)
	}
	return resp
}

// addReplicas adds the status of the replicas that a request names, or of all if it names none.
func (s *Service) addReplicas(req *pontoonpb.NodeStatusRequest, resp *pontoonpb.NodeStatusResponse) {
	resp.HasRoom = !slices.Contains(s.deps.FullNodes(), s.deps.Node)
	var all []rangegroup.Status
	if len(req.Ranges) == 0 {
		all = s.deps.Replicas.Statuses()
	}
	for _, id := range req.Ranges {
		if ids.RangeID(id) == ids.PlacementRange {
			resp.Replicas = append(resp.Replicas, s.placementStatus()...)
		}
		if st, ok := s.deps.Replicas.Status(ids.RangeID(id)); ok {
			all = append(all, st)
		}
	}
	for _, st := range all {
		resp.Replicas = append(resp.Replicas, s.local.status(st, req.CountKeys))
	}
}

// placementStatus returns the status of this node's replica of the placement group, or nothing if the node
// has none. The placement group is not a range of keys and has no revisions.
func (s *Service) placementStatus() []*pontoonpb.ReplicaStatus {
	st := s.deps.Cluster.Raft()
	if st.Commit == 0 {
		return nil
	}
	return []*pontoonpb.ReplicaStatus{{
		Range: &pontoonpb.Descriptor{Id: uint64(ids.PlacementRange)}, Node: uint64(s.deps.Node), Leader: uint64(st.Leader), Term: st.Term,
		CommitIndex: st.Commit, AppliedIndex: st.Applied, LastIndex: st.Commit, Keys: -1, Load: &pontoonpb.RangeLoad{},
	}}
}

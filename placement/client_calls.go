package placement

import (
	"context"
	"errors"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/peer/liveness"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/internal/session"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

// Compact raises the logical compaction floor to rev. When it returns, every exchange that begins later carries the new
// floor, and the placement leader has asked all nodes to make an exchange.
//
// Its errors are etcd's: rpctypes.ErrGRPCCompacted for a revision at or below the floor, ErrGRPCFutureRev for
// one that was not given out yet. If the outcome is unknown, the error is *ids.AmbiguousError.
func (c *Client) Compact(ctx context.Context, rev ids.Revision) error {
	return c.compact(ctx, rev, nil)
}

// CompactByRetention is Compact for a revision that was computed from some settings. It fails with ErrSettingsChanged unless
// they have the retention that is stored when the compaction commits.
func (c *Client) CompactByRetention(ctx context.Context, rev ids.Revision, read map[string][]byte) error {
	prefixes := []string{setting.Retention}
	return c.compact(ctx, rev, &pontoonpb.SettingsCondition{Prefixes: prefixes, Digest: setting.Digest(read, prefixes)})
}

func (c *Client) compact(ctx context.Context, rev ids.Revision, condition *pontoonpb.SettingsCondition) error {
	current, floor, err := c.Confirm(ctx)
	switch {
	case err != nil:
		return err
	case rev <= floor:
		return rpctypes.ErrGRPCCompacted
	case rev > current:
		return rpctypes.ErrGRPCFutureRev
	}
	compaction := &pontoonpb.PlacementCall_Compact{Compact: &pontoonpb.CompactCommand{Revision: int64(rev)}}
	_, err = c.call(ctx, &pontoonpb.PlacementCall{Kind: compaction, SettingsCondition: condition}, false)
	return err
}

// StaleNodes is CurrentNodes from any replica. It needs no quorum.
func (c *Client) StaleNodes(ctx context.Context) ([]NodeInfo, error) {
	return decodeNodes(c.query(ctx, &pontoonpb.BookQuery{Nodes: true}))
}

func decodeNodes(r *pontoonpb.PlacementReply, err error) ([]NodeInfo, error) {
	if err != nil {
		return nil, err
	}
	var out []NodeInfo
	for _, m := range r.GetNodes() {
		out = append(out, catalog.NodeFromProto(m))
	}
	return out, nil
}

// RegisterNode registers this node's new process. It fails (FailedPrecondition) if the node is known with
// another disk.
func (c *Client) RegisterNode(ctx context.Context, n NodeInfo) error {
	_, err := c.call(ctx, &pontoonpb.PlacementCall{Kind: &pontoonpb.PlacementCall_RegisterNode{
		RegisterNode: catalog.NodeToProto(n)}}, true)
	return err
}

// AllocateRanges reserves count range ids and returns the first.
func (c *Client) AllocateRanges(ctx context.Context, count int) (ids.RangeID, error) {
	r, err := c.call(ctx, &pontoonpb.PlacementCall{Kind: &pontoonpb.PlacementCall_AllocateRanges{
		AllocateRanges: &pontoonpb.AllocateRanges{Count: uint32(count)}}}, true)
	return ids.RangeID(r.GetFirstRange()), err
}

// UpdateRange sends a descriptor to the directory. It has no effect if the directory has a newer generation.
func (c *Client) UpdateRange(ctx context.Context, d *ids.Descriptor) error {
	_, err := c.call(ctx, &pontoonpb.PlacementCall{Kind: &pontoonpb.PlacementCall_UpdateRange{
		UpdateRange: wire.DescriptorToProto(d)}}, true)
	return err
}

// PutSetting changes a setting. Every later answer of an exchange carries a higher settings version.
func (c *Client) PutSetting(ctx context.Context, name string, value []byte) error {
	return c.PutSettingWithToken(ctx, name, value, 0)
}

// PutSettingWithToken is PutSetting with a fencing token; see pontoonpb.SettingRecord.
func (c *Client) PutSettingWithToken(ctx context.Context, name string, value []byte, token uint64) error {
	_, err := c.call(ctx, &pontoonpb.PlacementCall{Kind: &pontoonpb.PlacementCall_PutSetting{
		PutSetting: &pontoonpb.SettingRecord{Name: name, Value: value, FencingToken: token}}}, true)
	return err
}

// StaleSettings is CurrentSettings from any replica. It needs no quorum.
func (c *Client) StaleSettings(ctx context.Context) (map[string][]byte, error) {
	return decodeSettings(c.query(ctx, &pontoonpb.BookQuery{Settings: true}))
}

func decodeSettings(r *pontoonpb.PlacementReply, err error) (map[string][]byte, error) {
	if err != nil {
		return nil, err
	}
	out := map[string][]byte{}
	for _, s := range r.GetSettings() {
		out[s.GetName()] = s.GetValue()
	}
	return out, nil
}

// AddNode adds a node that will join later. Its errors are etcd's.
func (c *Client) AddNode(ctx context.Context, n NodeInfo) error {
	_, err := c.call(ctx, &pontoonpb.PlacementCall{Kind: &pontoonpb.PlacementCall_AddNode{AddNode: catalog.NodeToProto(n)}}, false)
	return err
}

// SetLabels changes some labels of a node. An empty value removes a label.
func (c *Client) SetLabels(ctx context.Context, n ids.NodeID, labels map[string]string) error {
	if len(labels) == 0 {
		return nil
	}
	set := &pontoonpb.SetNodeState{Node: uint64(n), Labels: labels}
	_, err := c.call(ctx, &pontoonpb.PlacementCall{Kind: &pontoonpb.PlacementCall_SetNodeState{SetNodeState: set}}, true)
	return err
}

// PutJob adds a job and returns its id. Placement then executes the job by itself.
func (c *Client) PutJob(ctx context.Context, j *pontoonpb.JobRecord) (uint64, error) {
	r, err := c.call(ctx, &pontoonpb.PlacementCall{Kind: &pontoonpb.PlacementCall_PutJob{PutJob: j}}, false)
	return r.GetJob(), err
}

// EndJob ends a job.
func (c *Client) EndJob(ctx context.Context, id uint64) error {
	_, err := c.call(ctx, &pontoonpb.PlacementCall{Kind: &pontoonpb.PlacementCall_EndJob{EndJob: &pontoonpb.EndJob{Id: id}}}, false)
	return err
}

// Plan returns what the placement leader would do, and why.
func (c *Client) Plan(ctx context.Context, q *pontoonpb.PlanQuery) (*pontoonpb.PlanReply, error) {
	r, err := c.call(ctx, &pontoonpb.PlacementCall{Kind: &pontoonpb.PlacementCall_Plan{Plan: q}}, true)
	return r.GetPlan(), err
}

// Report sends the state of this node, and of the ranges that it leads, to the placement leader. The reply
// says what else the leader needs: see pontoonpb.PlacementReply.
func (c *Client) Report(ctx context.Context, m *pontoonpb.NodeReport) (*pontoonpb.PlacementReply, error) {
	return c.call(ctx, &pontoonpb.PlacementCall{Kind: &pontoonpb.PlacementCall_Report{Report: m}}, true)
}

// Release is for a clean shutdown. If this node is the sequencer, it stops and persists its counter, so that its
// successor skips no revision. After that, this node gets neither revisions nor confirmations until it has a session
// with the successor.
func (c *Client) Release(ctx context.Context) error {
	if !c.local() {
		return nil
	}
	return c.cfg.Local.Release(ctx)
}

func (c *Client) query(ctx context.Context, q *pontoonpb.BookQuery) (*pontoonpb.PlacementReply, error) {
	return c.call(ctx, &pontoonpb.PlacementCall{Kind: &pontoonpb.PlacementCall_Query{Query: q}}, true)
}

// call sends a call to a node that can execute it. It tries the sequencer's node first, because that one
// leads the group. It repeats the call until ctx ends. If the outcome is unknown, it repeats only calls that
// are idempotent.
func (c *Client) call(ctx context.Context, call *pontoonpb.PlacementCall, repeatable bool) (*pontoonpb.PlacementReply, error) {
	if err := c.RequireFeatures(ctx, catalog.Required(call)...); err != nil {
		return nil, err
	}
	if repeatable {
		ctx = liveness.Interruptible(ctx)
	}
	to := c.SequencerNode()
	for attempt := 0; ; attempt++ {
		if to == 0 || to == c.cfg.Node && !c.local() {
			to = c.session.Candidate(attempt)
		}
		r, err := c.callOne(ctx, to, call)
		var notLeader *ids.NotLeaderError
		var ambiguous *ids.AmbiguousError
		switch {
		case err == nil:
			return r, nil
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case errors.As(err, &notLeader):
			to = notLeader.Leader
		case errors.Is(err, transport.ErrNotSent):
			to = 0
		case errors.Is(err, transport.ErrLost), errors.As(err, &ambiguous):
			if !repeatable {
				return nil, &ids.AmbiguousError{Range: ids.PlacementRange, Reason: err.Error()}
			}
			to = 0
		default:
			return nil, err
		}
		if attempt >= 2 || to == 0 {
			if !clock.Sleep(ctx, min(session.RetryMin<<min(attempt, 4), session.RetryMax)) {
				return nil, ctx.Err()
			}
		}
	}
}

func (c *Client) callOne(ctx context.Context, to ids.NodeID, call *pontoonpb.PlacementCall) (*pontoonpb.PlacementReply, error) {
	if to == c.cfg.Node && c.local() {
		return c.callLocal(ctx, call)
	}
	if to == c.cfg.Node {
		return nil, transport.ErrNotSent
	}
	payload, err := proto.Marshal(call)
	if err != nil {
		return nil, err
	}
	// A node that hangs must not use up the caller's time.
	ctx, cancel := context.WithTimeout(ctx, 2*c.cfg.LeaseDuration)
	defer cancel()
	answer, err := transport.Call(ctx, c.cfg.Transport, to, transport.MethodPlacement, payload)
	if errors.Is(err, context.DeadlineExceeded) {
		err = transport.ErrLost
	}
	if err != nil {
		return nil, err
	}
	r := &pontoonpb.PlacementReply{}
	return r, proto.Unmarshal(answer, r)
}

func (c *Client) callLocal(ctx context.Context, call *pontoonpb.PlacementCall) (*pontoonpb.PlacementReply, error) {
	type answer struct {
		reply *pontoonpb.PlacementReply
		err   error
	}
	ch := make(chan answer, 1)
	c.cfg.Local.call(call, func(r *pontoonpb.PlacementReply, err error) { ch <- answer{r, err} })
	select {
	case a := <-ch:
		return a.reply, a.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

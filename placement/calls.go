package placement

import (
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/control"
	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// handleCall serves another node's call to the catalog.
func (s *Service) handleCall(_ ids.NodeID, payload []byte, reply func([]byte, error)) {
	var call pontoonpb.PlacementCall
	if err := proto.Unmarshal(payload, &call); err != nil {
		reply(nil, status.Error(codes.InvalidArgument, "pontoon: malformed placement call"))
		return
	}
	s.call(&call, func(m *pontoonpb.PlacementReply, err error) {
		if err != nil {
			reply(nil, err)
			return
		}
		reply(proto.Marshal(m))
	})
}

// call executes one call. Queries read this replica's copy of the catalog. Everything else goes through the leader's
// log. done is called exactly once, possibly before call returns.
func (s *Service) call(c *pontoonpb.PlacementCall, done func(*pontoonpb.PlacementReply, error)) {
	if g := s.seq.group.Load(); !s.Present() || g != nil && g.Status().Stopped { // its catalog would stay stale
		done(nil, s.notLeader())
		return
	}
	if q := c.GetQuery(); q != nil {
		s.serveQuery(q, done)
		return
	}
	if step := c.GetDecide(); step != nil {
		s.decide(step, done)
		return
	}
	if r := c.GetReport(); r != nil {
		done(s.control.Report(r))
		return
	}
	if err := s.requireFeatures(catalog.Required(c)); err != nil {
		done(nil, err)
		return
	}
	if q := c.GetPlan(); q != nil {
		s.servePlan(q, done)
		return
	}
	if shown, ok, err := s.control.Show(c); ok {
		done(&pontoonpb.PlacementReply{Shown: shown}, err)
		return
	}
	if err := s.control.Admit(c); err != nil {
		done(nil, err)
		return
	}
	if c.GetFinishUpgrade() != nil {
		c = &pontoonpb.PlacementCall{Kind: &pontoonpb.PlacementCall_FinishUpgrade{
			FinishUpgrade: &pontoonpb.FinishUpgrade{Features: catalog.Features()}}}
	}
	command := commandOf(c)
	if command == nil {
		done(nil, status.Error(codes.Unimplemented, "pontoon: unknown placement call: upgrade this node"))
		return
	}
	if condition := c.GetSettingsCondition(); condition != nil {
		s.enqueue(proposal{command: command, condition: condition, done: func(r catalog.Result) {
			done(&pontoonpb.PlacementReply{SettingsChecked: true}, r.Err)
		}})
		return
	}
	s.proposeAsync(command, func(r catalog.Result) {
		if r.Err != nil && r.AuthFence == 0 {
			done(nil, r.Err)
			return
		}
		m := &pontoonpb.PlacementReply{
			FirstRange: uint64(r.FirstRange), Job: r.Job, Held: int64(r.Held), AuthVersion: r.AuthFence,
			ChangedNodeStates: c.ChangeNodeStates != nil,
		}
		done(m, authAnswer(m, &r))
	})
}

// servePlan answers a plan query, in the background if it is a preview.
func (s *Service) servePlan(q *pontoonpb.PlanQuery, done func(*pontoonpb.PlacementReply, error)) {
	answer := func() {
		plan, err := s.control.Plan(q)
		done(&pontoonpb.PlacementReply{Plan: plan}, err)
	}
	if !control.IsPreview(q) {
		answer()
		return
	}
	// The removal of a member acts on its preview, which therefore must not come from a deposed leader.
	s.enqueue(proposal{read: true, done: func(r catalog.Result) {
		if r.Err == nil {
			r.Err = s.calls.preview(answer)
		}
		if r.Err != nil {
			done(nil, r.Err)
		}
	}})
}

func commandOf(c *pontoonpb.PlacementCall) *pontoonpb.PlacementCommand {
	if change := c.GetChangeNodeStates(); len(change.GetNodes()) > 0 {
		return nodeStatesCommand(change)
	}
	switch c := c.GetKind().(type) {
	case *pontoonpb.PlacementCall_Compact:
		return &pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_Compact{Compact: c.Compact}}
	case *pontoonpb.PlacementCall_CompactTenant:
		return &pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_CompactTenant{CompactTenant: c.CompactTenant}}
	case *pontoonpb.PlacementCall_RegisterNode:
		return &pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_RegisterNode{RegisterNode: c.RegisterNode}}
	case *pontoonpb.PlacementCall_AllocateRanges:
		return &pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_AllocateRanges{AllocateRanges: c.AllocateRanges}}
	case *pontoonpb.PlacementCall_PutSetting:
		return &pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_PutSetting{PutSetting: c.PutSetting}}
	case *pontoonpb.PlacementCall_UpdateRange:
		return &pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_UpdateRange{UpdateRange: c.UpdateRange}}
	case *pontoonpb.PlacementCall_AddNode:
		return &pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_AddNode{AddNode: c.AddNode}}
	case *pontoonpb.PlacementCall_SetNodeState:
		return &pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_SetNodeState{SetNodeState: c.SetNodeState}}
	case *pontoonpb.PlacementCall_PutJob:
		return &pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_PutJob{PutJob: c.PutJob}}
	case *pontoonpb.PlacementCall_EndJob:
		return &pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_EndJob{EndJob: c.EndJob}}
	case *pontoonpb.PlacementCall_PutHold:
		return &pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_PutHold{PutHold: c.PutHold}}
	case *pontoonpb.PlacementCall_EndHold:
		return &pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_EndHold{EndHold: c.EndHold}}
	case *pontoonpb.PlacementCall_Auth:
		return &pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_Auth{Auth: c.Auth}}
	case *pontoonpb.PlacementCall_FinishUpgrade:
		return &pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_FinishUpgrade{
			FinishUpgrade: c.FinishUpgrade}}
	}
	return nil
}

func (s *Service) query(q *pontoonpb.BookQuery) *pontoonpb.PlacementReply {
	s.mu.Lock()
	m, dir := queryCatalog(s.mu.catalog, q), s.mu.catalog.Directory()
	if q.GetNodes() {
		m.MembersIndex = s.mu.membersIndex
	}
	s.mu.Unlock()
	queryRanges(dir, q, m)
	return m
}

// queryCatalog serves the parts of a query that do not concern the directory.
func queryCatalog(b *catalog.Catalog, q *pontoonpb.BookQuery) *pontoonpb.PlacementReply {
	m := &pontoonpb.PlacementReply{Floor: int64(b.Floor())}
	if q.GetNodes() {
		for _, n := range b.Nodes() {
			m.Nodes = append(m.Nodes, catalog.NodeToProto(n))
		}
	}
	if q.GetSettings() {
		m.SettingsVersion = b.SettingsVersion()
		for name, value := range b.Settings() {
			private := name == overview.EventsSetting || name == setting.Links // both are large, and the links have keys
			if !private && selectsSetting(q.GetSettingsPrefixes(), name) {
				m.Settings = append(m.Settings, &pontoonpb.SettingRecord{Name: name, Value: value})
			}
		}
	}
	if q.GetJobs() {
		for _, j := range b.Jobs() {
			m.Jobs = append(m.Jobs, catalog.JobToProto(j))
		}
	}
	if q.GetAuth() {
		m.Auth = authSince(b.Auth(), q)
	}
	if q.GetFloors() {
		m.Floors = b.FloorsSince(q.GetFloorsSince())
	}
	if q.GetAuthChanges() {
		m.AuthChanges = b.Auth().Changes()
	}
	return m
}

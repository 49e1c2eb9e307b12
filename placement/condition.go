package placement

import (
	"bytes"
	"context"

	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// A conditional put of settings is checked by the leader, and logged as plain puts. So it needs no feature, and the replicas
// of every release agree. That is safe because a Raft entry commits only after exactly the entries that preceded it in its
// leader's log, whoever leads by then. The leader therefore checks the condition only while it has applied all of those that
// change settings.

// ErrSettingsChanged says that the condition of PutSettingsIf does not hold, and that nothing was put.
var ErrSettingsChanged = status.Error(codes.FailedPrecondition, "pontoon: the settings have changed meanwhile")

// PutSettingsIf puts settings if those under the prefixes are still as they were read. No other change comes between the puts.
// After an *ids.AmbiguousError, the first of them may have been made.
//
// checked is false if the leader runs 0.9.0, and so has made the puts without the condition.
func (c *Client) PutSettingsIf(
	ctx context.Context, prefixes []string, read map[string][]byte, puts []*pontoonpb.SettingRecord,
) (checked bool, err error) {
	call := &pontoonpb.PlacementCall{
		Kind:              &pontoonpb.PlacementCall_PutSetting{PutSetting: puts[0]},
		SettingsCondition: &pontoonpb.SettingsCondition{Prefixes: prefixes, Digest: setting.Digest(read, prefixes), More: puts[1:]},
	}
	reply, err := c.call(ctx, call, false)
	if err != nil || reply.SettingsChecked {
		return err == nil, err
	}
	for _, set := range puts[1:] {
		call := &pontoonpb.PlacementCall{Kind: &pontoonpb.PlacementCall_PutSetting{PutSetting: set}}
		if _, err := c.call(ctx, call, true); err != nil {
			return false, &ids.AmbiguousError{Range: ids.PlacementRange, Reason: err.Error()}
		}
	}
	return false, nil
}

// proposeSettings proposes the puts of a conditional proposal, if its condition holds.
func (s stateMachine) proposeSettings(g *multiraft.Group, p proposal) {
	if err := s.checkCondition(p.condition); err != nil {
		p.done(catalog.Result{Err: err})
		return
	}
	puts := append([]*pontoonpb.SettingRecord{p.command.GetPutSetting()}, p.condition.More...)
	failure := s.notLeader()
	for i, set := range puts {
		index, err := g.Propose(marshalCommand(&pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_PutSetting{PutSetting: set}}))
		if err != nil {
			p.done(catalog.Result{Err: failure})
			return
		}
		failure = errUnknown
		w := waiter{term: s.term, settings: true, done: func(catalog.Result) {}}
		if i == len(puts)-1 { // Apply rejects one of several puts only for their common tenant
			w.done = p.done
		}
		s.waiters[index] = w
	}
}

// checkCondition returns ErrSettingsChanged if a condition does not hold at the end of the log. While that is unknown, it
// returns an error that the client retries.
func (s stateMachine) checkCondition(c *pontoonpb.SettingsCondition) error {
	if s.state.Applied.Term != s.term { // entries of an earlier leader may be pending
		return s.notLeader()
	}
	for _, w := range s.waiters {
		if w.settings {
			return s.notLeader()
		}
	}
	s.mu.Lock()
	stored := s.mu.catalog.Settings()
	s.mu.Unlock()
	if !bytes.Equal(setting.Digest(stored, c.Prefixes), c.Digest) {
		return ErrSettingsChanged
	}
	return nil
}

func changesSettings(c *pontoonpb.PlacementCommand) bool {
	return c.GetPutSetting() != nil || len(c.GetAuth().GetSettings()) > 0
}

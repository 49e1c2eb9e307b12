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
// change settings. Until an upgrade is finished, it checks the states of nodes in the same way (nodestates.go).
// An automatic compaction has such a condition too, on the retention.

// ErrSettingsChanged says that the condition of a call does not hold, and that nothing was changed.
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

// proposeSettings proposes the commands of a conditional proposal, if its condition holds.
func (s stateMachine) proposeSettings(g *multiraft.Group, p proposal) {
	s.mu.Lock()
	stored := s.mu.catalog.Settings()
	s.mu.Unlock()
	var conflict error
	if !bytes.Equal(setting.Digest(stored, p.condition.Prefixes), p.condition.Digest) {
		conflict = ErrSettingsChanged
	}
	commands := []*pontoonpb.PlacementCommand{p.command}
	for _, set := range p.condition.More {
		commands = append(commands, &pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_PutSetting{PutSetting: set}})
	}
	s.proposeUnless(g, conflict, commands, p.done)
}

// proposeUnless appends commands as consecutive entries, unless the caller has found a conflict in the catalog. done gets
// the result of the last one: Apply rejects the others only for a reason that they share.
func (s stateMachine) proposeUnless(g *multiraft.Group, conflict error, commands []*pontoonpb.PlacementCommand, done func(catalog.Result)) {
	if !s.catalogIsCurrent() {
		done(catalog.Result{Err: s.notLeader()}) // the caller retries
		return
	}
	if conflict != nil {
		done(catalog.Result{Err: conflict})
		return
	}
	failure := s.notLeader()
	for i, command := range commands {
		index, err := g.Propose(marshalCommand(command))
		if err != nil {
			done(catalog.Result{Err: failure})
			return
		}
		failure = errUnknown
		w := waiter{term: s.term, affectsConditions: true, done: func(catalog.Result) {}}
		if i == len(commands)-1 {
			w.done = done
		}
		s.waiters[index] = w
	}
}

// catalogIsCurrent reports whether the catalog has every entry of the log that may affect a condition.
func (s stateMachine) catalogIsCurrent() bool {
	if s.state.Applied.Term != s.term { // entries of an earlier leader may be pending
		return false
	}
	for _, w := range s.waiters {
		if w.affectsConditions {
			return false
		}
	}
	return true
}

func affectsConditions(c *pontoonpb.PlacementCommand) bool {
	changesSettings := c.GetPutSetting() != nil || len(c.GetAuth().GetSettings()) > 0
	return changesSettings || c.GetSetNodeState() != nil
}

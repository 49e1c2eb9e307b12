package placement

import (
	"errors"

	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Reopen stops this node's replica of the placement group, calls edit to change its stored state, and starts
// it again, even if edit fails.
func (s *Service) Reopen(host *multiraft.Host, edit func() error) error {
	s.mu.Lock()
	g := s.seq.group.Swap(nil)
	s.mu.Unlock()
	if g == nil {
		return errors.New("this node runs no replica of the placement group")
	}
	if err := host.Remove(ids.PlacementRange); err != nil {
		return err
	}
	s.abandon()
	return errors.Join(edit(), s.restart(host))
}

// restart starts a stopped replica from its stored state.
func (s *Service) restart(host *multiraft.Host) error {
	st, _, err := s.cfg.Engine.Range(ids.PlacementRange)
	if err != nil {
		return err
	}
	k, err := loadCatalog(s.cfg.Engine)
	if err != nil {
		return err
	}
	s.state = st
	s.mu.Lock()
	s.replaceLocked(k, st.Descriptor.Replicas)
	s.mu.Unlock()
	g, err := host.Add(multiraft.GroupConfig{
		State: st, StateMachine: s.StateMachine(), Campaign: len(st.Descriptor.Replicas) == 1,
	})
	if err != nil {
		return err
	}
	s.Start(g)
	return nil
}

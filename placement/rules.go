package placement

import "github.com/pontoon-kv/pontoon/proto/pontoonpb"

// checkRule returns why a change of a placement rule is refused, or nil.
func (s *Service) checkRule(set *pontoonpb.SettingRecord) error {
	if !s.leads() { // a follower may not know yet that the upgrade is finished
		return s.notLeader()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.catalog.CheckRule(set)
}

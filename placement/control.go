package placement

import (
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/control"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Control returns the planner of this replica. It knows the nodes' reports only while the replica leads.
func (s *Service) Control() *control.Service { return s.control }

func newControl(s *Service) (*control.Service, error) {
	cfg := s.cfg.Control
	cfg.Node = s.cfg.Node
	cfg.Clock = s.cfg.Clock
	cfg.Wall = s.cfg.Wall
	cfg.Transport = s.cfg.Transport
	cfg.Logger = s.cfg.Logger
	return control.New(cfg, controlled{s})
}

// controlled adapts the Service to control.Replica.
type controlled struct{ *Service }

func (s controlled) Catalog() *catalog.Catalog {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.catalog.Snapshot()
}

func (s controlled) Leads() bool { return s.leads() }

func (s controlled) NotLeader() error { return s.notLeader() }

func (s controlled) Propose(c *pontoonpb.PlacementCommand, done func(catalog.Result)) {
	s.proposeAsync(c, done)
}

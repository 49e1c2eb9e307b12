package control

import (
	"context"

	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
)

// newService returns a Service on a fakeReplica, with the dependencies that a test does not care about.
func newService(cfg Config) *Service {
	cfg.Transport = allAlive{}
	cfg.Seen = func(ids.NodeID) bool { return false }
	return &Service{cfg: cfg, log: zap.NewNop(), replica: &fakeReplica{}}
}

func (s *Service) fake() *fakeReplica { return s.replica.(*fakeReplica) }

// fakeReplica keeps the proposals that it gets, and fails them.
type fakeReplica struct {
	catalog  *catalog.Catalog
	leading  bool
	proposed []*pontoonpb.PlacementCommand
}

func (r *fakeReplica) Catalog() *catalog.Catalog { return r.catalog }
func (r *fakeReplica) Present() bool             { return true }
func (r *fakeReplica) Leads() bool               { return r.leading }
func (r *fakeReplica) NotLeader() error          { return &ids.NotLeaderError{Range: ids.PlacementRange} }

func (r *fakeReplica) Propose(c *pontoonpb.PlacementCommand, done func(catalog.Result)) {
	r.proposed = append(r.proposed, c)
	done(catalog.Result{Err: r.NotLeader()})
}

func (r *fakeReplica) TransferTo(context.Context, ids.NodeID) error { return r.NotLeader() }

func (r *fakeReplica) ChangeReplicas(context.Context, *pontoonpb.ChangeReplicasRequest) error {
	return r.NotLeader()
}

// allAlive leaves it to the reports which nodes are live.
type allAlive struct{}

func (allAlive) Alive(ids.NodeID) bool { return true }

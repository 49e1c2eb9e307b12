package recovery

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/cluster/recovery/claimfile"
	"github.com/pontoon-kv/pontoon/cluster/recovery/indoubt"
	"github.com/pontoon-kv/pontoon/internal/peer/walltime"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/lease"
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/storage"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Config has the parts of a node that recovery uses. All are required.
type Config struct {
	Self            ids.NodeID
	Data, Meta      *storage.Engine // Meta is the placement engine
	Transport       transport.Transport
	Ranges          *rangegroup.Host
	Placement       *placement.Service
	PlacementGroups *multiraft.Host
	Client          *placement.Client
	Leases          *lease.Service
	Revoker         lease.Revoker
	Wall            *walltime.Clock
	// Members returns the nodes as last read from the catalog, and AuthVersion the newest version of users and
	// roles that the node has heard of. Neither may need the placement group.
	Members     func() []Member
	AuthVersion func() uint64
	// Claims returns the revisions up to which the node's replicas are complete.
	Claims func() ([]claimfile.Claim, error)
	// Coordinated returns the attempts that this node may still commit or resolve.
	Coordinated func() []ids.Attempt
	// Sighted returns the fenced nodes that have recently been in contact. The transport hides them.
	Sighted func() []ids.NodeID
	// Fence makes the node reject the lost nodes permanently.
	Fence func(ctx context.Context, lost []ids.NodeID) error
	// RefusedBy returns the peer whose refusal keeps this node from voting, or 0.
	RefusedBy func() ids.NodeID
	// Diverged returns the peers that disagree with this node about the history of either one's disk.
	Diverged func() []ids.NodeID
	// Obstacle returns why the unreachable nodes must not be taken for lost, or "".
	Obstacle func() string
	Logger   *zap.Logger
}

// Member is a node of the cluster.
type Member struct {
	ID        ids.NodeID
	Name      string
	Removed   bool
	Unstarted bool
}

// Service coordinates recoveries, and executes their steps on this node.
type Service struct {
	pontoonpb.UnimplementedRecoveryServer
	cfg      Config
	fence    atomic.Pointer[fence]
	changing chan struct{} // a semaphore, held while a step changes the fence or replicas
	work     *tasks.Group
}

// stepsMax limits the steps that run on a node at once.
const stepsMax = 16

// New returns a service that serves other nodes as soon as the transport starts.
func New(cfg Config) (*Service, error) {
	s := &Service{cfg: cfg, changing: make(chan struct{}, 1)}
	if err := s.loadFence(); err != nil {
		return nil, err
	}
	s.work = tasks.New(stepsMax)
	cfg.Transport.Handle(transport.MethodRecovery, s.handle)
	return s, nil
}

// Close cancels running steps and waits for them.
func (s *Service) Close() error {
	s.work.Close()
	return nil
}

// The steps that a coordinator sends to nodes.
const (
	stepSurvey   = "survey"
	stepInspect  = "inspect"
	stepEvidence = "evidence"
	stepFence    = "fence"
	stepConfirm  = "confirm"
	stepReplay   = "replay"
	stepRebuild  = "rebuild"
	stepDrop     = "drop"
	stepCreate   = "create"
	stepLeases   = "leases"
	stepFinish   = "finish"
)

// request is a step. It is sent as JSON, because it is rare and its types are those of the planner.
type request struct {
	Step    string
	Ballot  uint64
	Lost    []ids.NodeID     // used by the step fence
	Targets []target         // used by the steps inspect, evidence, replay, rebuild, drop and create
	Doomed  []doom           // used by the steps fence and replay
	Cleared []clearance      // used by the step replay
	Seen    catalog.Counters // used by the steps confirm, rebuild and create
	Spans   []ids.Span       // used by the steps confirm and leases

	InDoubt []*pontoonpb.BatchInDoubt // used by the step fence
	// The step inspect compares the locks of these ranges with the outcomes. The step evidence lists them.
	LocksOf  []ids.RangeID
	Outcomes Outcomes
}

type target struct {
	Replica *Replica
	Rebuilt *ids.Descriptor
	Purges  []purge // used by the step rebuild
}

type response struct {
	// Set by the step survey.
	Replicas  []*Replica
	Leads     []ids.RangeID
	Members   []Member
	Connected []ids.NodeID
	Sighted   []ids.NodeID
	RefusedBy ids.NodeID
	Diverged  []ids.NodeID
	Fence     fence
	Seen      catalog.Counters
	HasMarks  bool // false before 0.9.0; a coordinator refuses such a node
	// The step survey sets the newest version that the node has heard of. The step inspect sets that of its placement
	// replica, and puts that replica's nodes in Members.
	AuthVersion uint64
	Contents    map[ids.RangeID]Content // set by the step inspect
	Deleted     int64                   // keys; set by the steps rebuild and leases
	Holds       []catalog.Hold          // set by the step confirm
	Locked      []ids.RangeID           // set by the step confirm, as is Leads
	Evidence    *evidence               // set by the step evidence
	// Set by the step inspect.
	Outcomes Outcomes
	InDoubt  []*pontoonpb.BatchInDoubt
	Tenants  []*pontoonpb.AuthTenant
}

func (s *Service) handle(_ ids.NodeID, payload []byte, reply func([]byte, error)) {
	req := &request{}
	if err := json.Unmarshal(payload, req); err != nil {
		reply(nil, status.Error(codes.FailedPrecondition, "pontoon: invalid recovery request"))
		return
	}
	started := s.work.Run(func(ctx context.Context) {
		ctx, cancel := context.WithTimeout(ctx, stepTimeout)
		defer cancel()
		resp, err := s.execute(ctx, req)
		if _, isStatus := status.FromError(err); !isStatus {
			err = status.Error(codes.Aborted, err.Error())
		}
		if err != nil {
			reply(nil, err)
			return
		}
		reply(json.Marshal(resp))
	})
	if !started {
		reply(nil, status.Error(codes.Aborted, "the node is busy or shutting down"))
	}
}

func (s *Service) execute(ctx context.Context, req *request) (*response, error) {
	switch req.Step {
	case stepSurvey:
		return s.report()
	case stepInspect:
		return s.inspect(req)
	case stepEvidence:
		return s.gatherEvidence(ctx, req)
	case stepConfirm:
		return s.confirm(ctx, req)
	case stepLeases:
		deleted, err := s.reconcileLeases(ctx, req.Spans)
		return &response{Deleted: deleted}, err
	}
	select {
	case s.changing <- struct{}{}:
		defer func() { <-s.changing }()
		resp := &response{}
		return resp, s.change(ctx, req, resp)
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (s *Service) change(ctx context.Context, req *request, resp *response) error {
	if req.Step == stepFence {
		return s.raiseFence(ctx, req)
	}
	f := *s.fence.Load()
	if req.Ballot != f.Ballot {
		return errSuperseded
	}
	switch req.Step {
	case stepReplay:
		if err := s.saveProgress(req.Doomed, req.Cleared); err != nil {
			return err
		}
		return s.rewrite(ctx, req, resp)
	case stepRebuild:
		return s.rewrite(ctx, req, resp)
	case stepDrop:
		for _, t := range req.Targets {
			s.drop(t.Replica)
		}
		return nil
	case stepCreate:
		for _, t := range req.Targets {
			if err := s.create(t.Rebuilt, req.Seen.Floor); err != nil {
				return err
			}
		}
		return nil
	case stepFinish:
		return s.saveFence(fence{Ballot: f.Ballot, Lost: f.Lost})
	}
	return status.Errorf(codes.Unimplemented, "unknown recovery step %q", req.Step)
}

func (s *Service) report() (*response, error) {
	c := &s.cfg
	replicas, err := Scan(c.Self, c.Data, c.Meta)
	resp := &response{
		Replicas: replicas, Members: c.Members(), Fence: *s.fence.Load(), AuthVersion: c.AuthVersion(), Sighted: c.Sighted(),
		Seen: catalog.Counters{Revision: c.Client.Current(), Floor: c.Client.Floor()}, RefusedBy: c.RefusedBy(), Diverged: c.Diverged(),
		HasMarks: true,
	}
	for _, m := range resp.Members {
		if c.Transport.Alive(m.ID) {
			resp.Connected = append(resp.Connected, m.ID)
		}
	}
	for _, st := range c.Ranges.Statuses() {
		if st.Raft.Role == multiraft.Leader {
			resp.Leads = append(resp.Leads, st.Descriptor.ID)
		}
	}
	for _, r := range replicas {
		resp.AuthVersion = max(resp.AuthVersion, r.AuthFence)
		resp.Seen.Revision = max(resp.Seen.Revision, r.MaxRevision)
		resp.Seen.NextRange = max(resp.Seen.NextRange, r.Desc.ID+1)
		if r.GCFloor > 0 {
			resp.Seen.Floor = max(resp.Seen.Floor, r.GCFloor)
		}
	}
	return resp, err
}

// confirm makes the node learn the compaction floor. It returns the holds in its placement replica, if it has one.
// If the request has the spans of anchors, it compacts their participants instead.
func (s *Service) confirm(ctx context.Context, req *request) (*response, error) {
	if len(req.Spans) > 0 {
		resp := &response{}
		return resp, s.compactLocked(req.Spans, req.Seen.Floor, resp)
	}
	if _, _, err := s.cfg.Client.Confirm(ctx); err != nil || !s.cfg.Placement.Present() {
		return &response{}, err
	}
	k, _, err := ReadCatalog(s.cfg.Meta)
	if err != nil {
		return nil, err
	}
	return &response{Holds: k.Holds()}, nil
}

func (s *Service) inspect(req *request) (resp *response, err error) {
	resp = &response{Contents: map[ids.RangeID]Content{}}
	for _, id := range req.LocksOf {
		parts, err := req.Outcomes.InDoubt(s.cfg.Data, id)
		if err != nil {
			return nil, err
		}
		resp.InDoubt = append(resp.InDoubt, parts...)
	}
	resp.InDoubt = indoubt.Merge(resp.InDoubt)
	claims, err := s.cfg.Claims()
	if err != nil { // they only make the report more exact, so they must not stop a recovery
		s.cfg.Logger.Warn("failed to read the claims", zap.Error(err))
	}
	for _, t := range req.Targets {
		if id := t.Replica.Desc.ID; id != ids.PlacementRange {
			if resp.Contents[id], err = s.content(t.Replica.Desc, claims); err != nil {
				return nil, err
			}
			continue
		}
		k, _, err := ReadCatalog(s.cfg.Meta)
		if err != nil {
			return nil, err
		}
		if resp.Outcomes, err = ReadOutcomes(s.cfg.Meta, k); err != nil {
			return nil, err
		}
		resp.AuthVersion = k.Auth().Version()
		resp.Tenants = k.Auth().Tenants()
		for _, n := range k.Nodes() {
			resp.Members = append(resp.Members, Member{ID: n.ID})
		}
	}
	return resp, nil
}

// content is Inspect with the node's claims, without which an idle range is complete only up to its last write.
func (s *Service) content(d *ids.Descriptor, claims []claimfile.Claim) (Content, error) {
	c, err := Inspect(s.cfg.Data, d.ID)
	if err != nil || !ids.UserSpace.Covers(d.Span) {
		return c, err
	}
	proven, err := Proven(s.cfg.Data, d.ID, claims)
	c.Final = max(c.Final, proven)
	return c, err
}

// rewrite replays or rebuilds replicas. It returns when they have applied their whole logs, or when they lead.
func (s *Service) rewrite(ctx context.Context, req *request, resp *response) error {
	c := &s.cfg
	wanted := map[ids.RangeID]uint64{}
	for _, t := range req.Targets {
		r, id, err := t.Replica, t.Replica.Desc.ID, ctx.Err()
		switch {
		case err != nil:
		case id == ids.PlacementRange:
			err = c.Placement.Reopen(c.PlacementGroups, func() error {
				return rebuildPlacement(c.Meta, r, t.Rebuilt, req.Seen, c.Wall.Now())
			})
		case req.Step == stepReplay:
			wanted[id] = r.Last.Index
			err = c.Ranges.Reopen(id, func() error { return CommitTail(c.Data, r) })
		default:
			wanted[id] = r.Last.Index + indexSkip + 1 // the first entry of the new leader
			err = c.Ranges.Reopen(id, func() error {
				deleted, err := purgeKeys(c.Data, r, t.Purges, req.Seen.Floor-1)
				if err != nil {
					return err
				}
				resp.Deleted += deleted
				return Rebuild(c.Data, r, t.Rebuilt, req.Seen.Floor)
			})
		}
		if err != nil {
			return fmt.Errorf("range %d: %w", id, err)
		}
		if req.Step == stepRebuild && r.Quarantined {
			c.Logger.Error("rebuilt a range from a quarantined replica, because no other one has its keys; they may be corrupt",
				zap.Uint64("range", uint64(id)))
		}
		if req.Step == stepRebuild {
			c.Logger.Warn("rebuilt a range that lost quorum from the replica on this node",
				zap.Uint64("range", uint64(id)), zap.Uint64("last-index", r.Last.Index))
		}
	}
	var errs []error
	for id, index := range wanted {
		errs = append(errs, AwaitApplied(ctx, c.Ranges, id, index))
	}
	return errors.Join(errs...)
}

// drop removes a replica whose range was rebuilt from another one.
func (s *Service) drop(r *Replica) {
	if r.Desc.ID != ids.PlacementRange {
		s.cfg.Ranges.Removed(r.Desc.ID, r.ID)
		return
	}
	s.cfg.Placement.Removed(r.ID, func() error { return s.cfg.PlacementGroups.Remove(ids.PlacementRange) })
}

func overlapsAny(span ids.Span, spans []ids.Span) bool {
	return slices.ContainsFunc(spans, span.Overlaps)
}

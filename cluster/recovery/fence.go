package recovery

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// fenceName is the node-local value that holds the fence.
const fenceName = "recovery"

// fence is a node's durable recovery state. It does not depend on the catalog, which may have no quorum.
type fence struct {
	// Ballot identifies the only recovery whose steps the node accepts. A recovery proceeds once all surviving nodes
	// have accepted its ballot, so two recoveries cannot pick different replicas to rebuild a range from.
	Ballot uint64       `json:"ballot"`
	Lost   []ids.NodeID `json:"lost"` // the declared nodes of the member list, for surveys and for bootstrap.Identity.LoadList
	// Unfinished is set until the recovery has completed all steps.
	Unfinished bool `json:"unfinished"`
	// Doomed has the ranges that an unfinished recovery must rebuild, because it makes their survivors, on any node,
	// apply log entries that may not be committed.
	Doomed []doom `json:"doomed,omitempty"`
	// InDoubt has the batches that the operator of an unfinished recovery has accepted. Their locks go once the placement
	// group is rebuilt, so a resumed recovery could not list them otherwise.
	InDoubt []*pontoonpb.BatchInDoubt `json:"inDoubt,omitempty"`
	// Cleared has the ranges that an unfinished recovery may rebuild without checking their transactions again.
	Cleared []clearance `json:"cleared,omitempty"`
}

// doom marks a range that was found without quorum. Once its survivor has applied its unapplied log entries (its tail),
// the range and those that it splits off must be rebuilt, even if these entries lead to a configuration that has a
// quorum.
type doom struct {
	Span       ids.Span
	Generation ids.Generation
}

func doomOf(g *Range) doom { return doom{g.Span, g.Newest.Desc.Generation} }

// pending reports whether d belongs to a range that was found without quorum and has not been rebuilt yet. A rebuild
// raises the generation by skip.
func pending(doomed []doom, d *ids.Descriptor) bool {
	return slices.ContainsFunc(doomed, func(was doom) bool {
		return was.Span.Contains(d.Span.Start) && d.Generation < was.Generation+skip
	})
}

// Unfinished reports whether a recovery has begun on this node and has not finished.
func (s *Service) Unfinished() bool { return s.fence.Load().Unfinished }

// Doomed reports whether an unfinished recovery still has to rebuild a range, whose replicas may have applied log
// entries that never committed.
func (s *Service) Doomed(d *ids.Descriptor) bool { return pending(s.fence.Load().Doomed, d) }

// saveProgress durably records which ranges must be rebuilt, and which may. It is called before their survivors apply
// the rest of their logs. Clearances replace the earlier ones.
func (s *Service) saveProgress(doomed []doom, cleared []clearance) error {
	f := *s.fence.Load()
	if len(cleared) > 0 {
		f.Cleared = cleared
	}
	f.Doomed = slices.Clone(f.Doomed)
	for _, d := range doomed {
		if !pending(f.Doomed, &ids.Descriptor{Span: d.Span, Generation: d.Generation}) {
			f.Doomed = append(f.Doomed, d)
		}
	}
	return s.saveFence(f)
}

func (s *Service) loadFence() error {
	f := &fence{}
	value, ok, err := s.cfg.Data.GetNodeValue(fenceName)
	if ok && err == nil {
		err = json.Unmarshal(value, f)
	}
	if err != nil {
		return fmt.Errorf("failed to read the fenced nodes: %w", err)
	}
	s.fence.Store(f)
	return nil
}

func (s *Service) saveFence(f fence) error {
	value, err := json.Marshal(f)
	if err == nil {
		err = s.cfg.Data.SetNodeValue(fenceName, value)
	}
	if err == nil {
		s.fence.Store(&f)
	}
	return err
}

var errSuperseded = status.Error(codes.FailedPrecondition,
	"pontoon: another recovery has started: wait for it, then run pontoon range recover again")

// raiseFence accepts a ballot and fences the lost nodes. With the replicas that a recovery leaves behind, they could form
// a second quorum.
func (s *Service) raiseFence(ctx context.Context, req *request) error {
	old := s.fence.Load()
	if req.Ballot <= old.Ballot {
		return errSuperseded
	}
	all := slices.Concat(old.Lost, req.Lost)
	slices.Sort(all)
	f := fence{
		Ballot: req.Ballot, Lost: slices.Compact(all), Unfinished: true,
		Doomed: slices.Concat(old.Doomed, req.Doomed), InDoubt: req.InDoubt, Cleared: old.Cleared,
	}
	if err := s.saveFence(f); err != nil {
		return err
	}
	return s.cfg.Fence(ctx, f.Lost) // after a crash before this, the next start adds them to the list
}

package recovery

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/revision/decider"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// A recovery rewinds nothing, because the healthy ranges may have served for hours. So it refuses, unless the operator
// allows partial transactions, if a rebuild could leave one:
//
//   - A batch is in doubt; see outcomes.go.
//   - Any replica has a mark above the proof of a survivor, which may then lack its part of that transaction. Marks
//     include tails, and proofs only what is committed. So this also finds a Commit in a tail that the lost replicas have
//     discarded, and whose participants they have told to abort.
//   - An attempt stays open. The lost replicas may have had its locks or its outcome, and it could still commit elsewhere
//     after the check. Attempts that begin later do no harm, because they cannot lock keys in a range without quorum.

const (
	// attemptsEndWithin is longer than an attempt takes to give up on a range without quorum.
	attemptsEndWithin = 10 * time.Second
	attemptsPoll      = 250 * time.Millisecond
	checksMax         = 5
)

// clearance records that a range may be rebuilt from its replica on a node. A resumed recovery needs it, because the
// ranges that serve again raise their marks.
type clearance struct {
	Range    doom
	Survivor ids.NodeID
}

func (r *run) isCleared(g *Range) bool {
	return slices.ContainsFunc(r.cleared, func(c clearance) bool {
		return c.Survivor == g.Survivor.Node && pending([]doom{c.Range}, g.Newest.Desc)
	})
}

// mayBeForked reports whether a range has a replica on a node whose history conflicts with another's. Old copies of disks
// may have formed a quorum, and claimed revisions whose writes they lack.
func (v *survey) mayBeForked(g *Range) bool {
	return slices.ContainsFunc(g.Newest.Desc.Replicas, func(r ids.ReplicaDesc) bool {
		refused := v.up(r.Node) && !v.votes(r.Node)
		return refused || v.diverged(r.Node)
	})
}

// atRisk returns the ranges of user keys whose survivors may lack committed entries, and that no earlier run has cleared.
func (r *run) atRisk() []*Range {
	return slices.DeleteFunc(r.targets(), func(g *Range) bool {
		return !isUser(g) || r.hasEverything(g) || r.isCleared(g)
	})
}

// hasEverything reports whether a range's survivor has all committed entries.
func (v *survey) hasEverything(g *Range) bool {
	return g.SawAllCommits(v.votes) && g.Discarded == nil && !v.mayBeForked(g)
}

// prepareWhole is prepare with checkWhole. It starts over if the check fails without a result, as it does when a healthy
// range merges or moves after the survey.
func (s *Service) prepareWhole(ctx context.Context, req *pontoonpb.RecoveryRequest) (*run, error) {
	for try := 1; ; try++ {
		r, err := s.prepare(ctx, req)
		if err != nil {
			return nil, err
		}
		err = r.checkWhole(ctx)
		if err == nil || status.Code(err) == codes.FailedPrecondition || try == checksMax {
			return r, err
		}
	}
}

// checkWhole refuses if the recovery could leave a transaction partly applied, unless the operator allows that.
func (r *run) checkWhole(ctx context.Context) error {
	if r.allowPartial {
		return nil
	}
	if r.placementLost() && len(r.report.InDoubt) > 0 {
		return r.refusePartial("the placement group may have lost the outcome of a batch in flight")
	}
	atRisk := r.atRisk()
	if len(atRisk) == 0 {
		return nil
	}
	open, err := r.examine(ctx, atRisk)
	if err != nil {
		return err
	}
	// The nodes do not respond at the same instant, so the marks are read once more after the last attempt has ended.
	for deadline := time.Now().Add(attemptsEndWithin); ; {
		now, err := r.examine(ctx, atRisk)
		if err != nil || len(open) == 0 {
			return err
		}
		maps.DeleteFunc(open, func(id ids.Attempt, _ bool) bool { return !now[id] })
		if len(open) == 0 {
			continue
		}
		if time.Now().After(deadline) {
			return r.refusePartial("the lost replicas may have the locks or the outcome of one that is in flight")
		}
		if !clock.Sleep(ctx, attemptsPoll) {
			return ctx.Err()
		}
	}
}

// examine refuses if a mark is above the proof of a range at risk. Otherwise it returns the attempts that have to end.
func (r *run) examine(ctx context.Context, atRisk []*Range) (open map[ids.Attempt]bool, _ error) {
	all, err := r.collectEvidence(ctx, atRisk)
	if err != nil {
		return nil, err
	}
	for _, g := range atRisk {
		if all.Mark > 0 && r.mayBeForked(g) {
			return nil, r.refusePartial("range %d may have run on an old copy of a disk, and may lack its part of any transaction", g.ID)
		}
		if proof := all.Proofs[g.ID]; all.Mark > proof {
			witness := fmt.Sprintf("range %d", all.Marked)
			if all.Marked == g.ID {
				witness = "the log of a surviving replica"
			}
			return nil, r.refusePartial("range %d is complete only up to revision %d, and may lack its part of a transaction "+
				"that %s has at up to revision %d", g.ID, proof, witness, all.Mark)
		}
	}
	open = map[ids.Attempt]bool{}
	for _, a := range all.Open {
		if r.mustEnd(a, atRisk) {
			open[a.ID] = true
		}
	}
	for _, id := range all.Decided { // the marks cover these
		delete(open, id)
	}
	return open, nil
}

// mustEnd is false for the locks that can only be resolved after the rebuild, and then get the right outcome.
func (r *run) mustEnd(a openAttempt, atRisk []*Range) bool {
	if a.Anchor == nil {
		return true
	}
	if decider.Decides(a.Anchor) {
		return !r.placementLost() // otherwise the batch is not in doubt
	}
	isAnchor := func(g *Range) bool { return g.Span.Contains(a.Anchor) }
	if slices.ContainsFunc(atRisk, isAnchor) {
		return true
	}
	// The anchor has lost nothing. If it is healthy, it reports its own locks.
	waitsForRebuild := func(g *Range) bool { return g.ID == a.Range || isAnchor(g) }
	return !slices.ContainsFunc(r.targets(), waitsForRebuild)
}

// collectEvidence merges the evidence of all surviving nodes.
func (r *run) collectEvidence(ctx context.Context, atRisk []*Range) (*evidence, error) {
	reqs := map[ids.NodeID]*request{}
	for node := range r.reports {
		reqs[node] = &request{Step: stepEvidence}
	}
	for _, g := range r.Ranges {
		req := reqs[g.Survivor.Node]
		req.LocksOf = append(req.LocksOf, g.ID)
	}
	for _, g := range atRisk {
		r.addTarget(reqs, stepEvidence, target{Replica: g.Survivor})
	}
	resps, errs := r.s.callEach(ctx, reqs)
	all := &evidence{Proofs: map[ids.RangeID]ids.Revision{}}
	for _, resp := range resps {
		e := resp.Evidence
		if e.Mark > all.Mark {
			all.Mark, all.Marked = e.Mark, e.Marked
		}
		maps.Copy(all.Proofs, e.Proofs)
		all.Decided = append(all.Decided, e.Decided...)
		all.Open = append(all.Open, e.Open...)
	}
	return all, r.stepError(stepEvidence, errs)
}

// wayForward begins the sentence of a refusal that names a flag.
func (r *run) wayForward() string {
	if r.ballot != 0 || r.unfinished {
		return "The lost nodes are already removed, so the recovery has to go on: pass"
	}
	return "Nothing was changed. If a lost node can still be started, start it. Otherwise pass"
}

func (r *run) refusePartial(format string, args ...any) error {
	return refuse("the recovery could leave a transaction partly applied: %s. %s --allow-partial-txns to accept that "+
		"(add --dry-run to see the plan), or stop all nodes and run pontoon salvage --rewind, which keeps transactions whole, "+
		"but drops the later writes of the healthy ranges too", fmt.Sprintf(format, args...), r.wayForward())
}

// recheckWhole repeats the check after the fence, because logs could still grow before it. It then has all nodes store
// the result.
func (r *run) recheckWhole(ctx context.Context) (err error) {
	if err := r.refresh(ctx); err != nil {
		return err
	}
	if r.placementLost() {
		if r.report.InDoubt, err = r.inDoubt(ctx); err != nil {
			return err
		}
	}
	if err := r.checkWhole(ctx); err != nil {
		return err
	}
	req := request{Step: stepReplay} // without targets, it only stores the clearances
	for _, g := range r.targets() {
		req.Cleared = append(req.Cleared, clearance{doomOf(g), g.Survivor.Node})
	}
	_, err = r.onAll(ctx, req)
	return err
}

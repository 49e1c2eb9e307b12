package recovery

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// retryFor is how long a step is retried. It covers an election and the search for the new sequencer.
	retryFor   = 30 * time.Second
	retryPause = 200 * time.Millisecond
	// starvedFor is how long a range must lack a quorum because of missing replicas (see starved) before it is rebuilt.
	starvedFor = 5 * time.Second
	// backupChains is the prefix of the settings that link the next incremental backup to the last one.
	backupChains = "backup/chain/"
)

// run is one recovery, on its coordinator.
type run struct {
	s *Service
	*survey
	ballot uint64
	// doomed has the ranges that this run has found without quorum, and so must rebuild.
	doomed []doom
	// abandoned has the keys that may be replaced by empty ranges.
	abandoned []ids.Span
	// allowPartial is set if the operator accepts partly applied transactions.
	allowPartial bool
	// dropInherited is set if the operator gives up keys that may be a deleted tenant's; see inherited.go.
	dropInherited bool
	report        *pontoonpb.RecoveryReport
}

// RecoveryPlan implements pontoonpb.RecoveryServer.
func (s *Service) RecoveryPlan(ctx context.Context, req *pontoonpb.RecoveryRequest) (*pontoonpb.RecoveryReport, error) {
	r, err := s.prepareWhole(ctx, req)
	if err != nil {
		return nil, asStatus(err, "failed to plan the recovery: %s; nothing was changed")
	}
	return r.report, nil
}

// RangeRecover implements pontoonpb.RecoveryServer.
func (s *Service) RangeRecover(ctx context.Context, req *pontoonpb.RecoveryRequest) (*pontoonpb.RecoveryReport, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.work.Context(), cancel)()
	r, err := s.prepareWhole(ctx, req)
	if err == nil {
		err = r.checkConfirmed(req.GetLost())
	}
	if err != nil {
		return nil, asStatus(err, "failed to plan the recovery: %s; nothing was changed")
	}
	if len(r.report.Ranges) == 0 && !r.report.Interrupted {
		return r.report, nil
	}
	if err := r.execute(ctx); err != nil {
		s.cfg.Logger.Error("recovery failed", zap.Error(err))
		return nil, asStatus(err, "failed to finish the recovery: %s; run pontoon range recover again to resume it")
	}
	return r.report, nil
}

func asStatus(err error, format string) error {
	if status.Code(err) == codes.FailedPrecondition {
		return err
	}
	return refuse(format, strings.TrimPrefix(message(err), "pontoon: "))
}

// prepare surveys the cluster and checks that it can be recovered. It changes nothing.
func (s *Service) prepare(ctx context.Context, req *pontoonpb.RecoveryRequest) (*run, error) {
	r := &run{s: s, allowPartial: req.GetAllowPartialTxns() || req.GetRecreateEmpty(), dropInherited: req.GetDropInheritedKeys()}
	if req.GetRecreateEmpty() {
		r.abandoned = []ids.Span{ids.SystemSpan, ids.UserSpace}
	}
	if err := r.refresh(ctx); err != nil {
		return nil, err
	}
	if first := r.starved(); len(first) > 0 { // a range also lacks replicas for a moment after its split
		if !clock.Sleep(ctx, starvedFor) {
			return nil, ctx.Err()
		}
		if err := r.refresh(ctx); err != nil {
			return nil, err
		}
		for _, g := range r.starved() {
			if slices.ContainsFunc(first, func(was *Range) bool { return was.ID == g.ID && was.Survivor.Last == g.Survivor.Last }) {
				r.doomed = append(r.doomed, doomOf(g))
			}
		}
	}
	r.abandoned = r.Gaps // only the gaps that the operator has seen in the plan
	r.report = &pontoonpb.RecoveryReport{
		ChecksTxns:     true,
		Interrupted:    r.unfinished,
		InDoubt:        r.accepted,
		LostHaveQuorum: r.Placement.Quorum(func(n ids.NodeID) bool { return slices.Contains(r.unreachable, n) }),
	}
	targets := r.targets()
	if r.placementLost() {
		targets = slices.Insert(targets, 0, r.Placement)
	}
	if len(targets) == 0 && len(r.Gaps) == 0 && !r.unfinished {
		return r, nil // unreachable nodes may return, or else are replaced by normal repair
	}
	if !r.votes(s.cfg.Self) && !r.placementLost() { // it could not reach the placement group
		return nil, errors.New("this node's data directory is refused: run the command on another node")
	}
	if why := s.cfg.Obstacle(); why != "" && !r.unfinished {
		return nil, errors.New(why)
	}
	for _, id := range r.unreachable {
		r.report.Lost = append(r.report.Lost, r.node(id))
		if r.diverged(id) {
			r.report.Diverged = append(r.report.Diverged, r.node(id))
		}
	}
	var err error
	r.report.Ranges, err = r.describe(ctx, targets)
	if err == nil {
		_, err = r.planPurges(ctx, targets, r.report.Ranges)
	}
	for _, gap := range r.Gaps {
		r.report.Ranges = append(r.report.Ranges, describeGap(0, gap))
	}
	if err == nil && r.placementLost() {
		r.report.InDoubt, err = r.inDoubt(ctx)
	}
	return r, err
}

func (r *run) node(id ids.NodeID) *pontoonpb.RecoveryNode {
	return &pontoonpb.RecoveryNode{Id: uint64(id), Name: r.name(id)}
}

// refresh surveys the cluster again.
func (r *run) refresh(ctx context.Context) error {
	v, err := r.s.survey(ctx)
	switch {
	case err != nil:
		return err
	case v.Placement == nil:
		return refuse("no replica of the placement group is reachable: " +
			"start a node that has one, or stop the surviving nodes and run pontoon salvage --partial")
	case r.ballot != 0 && len(v.unreachable) > 0:
		return errors.New("node " + v.name(v.unreachable[0]) + " became unreachable")
	}
	r.survey = v
	return r.checkGaps(v.Gaps)
}

func (r *run) placementLost() bool { return !r.Placement.Quorum(r.votes) }

// targets returns the system and user ranges that have to be rebuilt.
func (r *run) targets() (out []*Range) {
	for _, g := range r.Ranges {
		if r.isDoomed(g) {
			out = append(out, g)
		}
	}
	return out
}

func (r *run) isDoomed(g *Range) bool {
	return !g.Quorum(r.votes) || pending(r.doomed, g.Newest.Desc) || pending(r.replayed, g.Newest.Desc)
}

// checkConfirmed makes sure that no node is fenced that the operator has not seen in the plan.
func (r *run) checkConfirmed(lost []uint64) error {
	for _, id := range lost {
		if r.up(ids.NodeID(id)) {
			return refuse("node %s is reachable again, so the plan is outdated; nothing was changed", r.name(ids.NodeID(id)))
		}
	}
	for _, n := range r.report.Lost {
		if !slices.Contains(lost, n.Id) {
			return refuse("node %s is unreachable too, so the plan is outdated; nothing was changed", n.Name)
		}
	}
	return nil
}

// describe inspects the surviving replicas of ranges.
func (r *run) describe(ctx context.Context, ranges []*Range) (out []*pontoonpb.RecoveredRange, err error) {
	resps, err := r.onSurvivors(ctx, stepInspect, ranges)
	if err != nil {
		return nil, err
	}
	for _, g := range ranges {
		resp, d := resps[g.Survivor.Node], *g.Newest.Desc
		if d.Span = g.Span; g == r.Placement {
			d.Span = ids.Span{}
			if err := r.checkCatalog(resp, resps); err != nil {
				return nil, err
			}
		}
		c := resp.Contents[g.ID]
		out = append(out, &pontoonpb.RecoveredRange{
			Range: wire.DescriptorToProto(&d), Survivor: r.node(g.Survivor.Node),
			Voters: uint32(d.Voters()), VotersLeft: uint32(g.VotersLeft(&d, anyNode)),
			CompleteThrough: int64(c.Final), LastRevision: int64(c.Last),
			Undecided: uint32(c.Undecided), Leases: uint32(c.Leases), Quarantined: g.Survivor.Quarantined,
		})
		if g.Discarded != nil {
			out[len(out)-1].Discarded = r.node(g.Discarded.Node)
		}
	}
	return out, nil
}

// checkCatalog rejects a surviving placement replica that lacks changes which running nodes have already applied, or that
// the writes in the logs of the inspected survivors may rely on.
func (r *run) checkCatalog(inspected *response, survivors map[ids.NodeID]*response) error {
	const remedy = "start a lost node, or stop the surviving nodes and run pontoon salvage"
	needed := r.authVersion
	for _, resp := range survivors {
		for _, c := range resp.Contents {
			needed = max(needed, c.AuthFence)
		}
	}
	if inspected.AuthVersion < needed {
		return refuse("the surviving placement replicas lack a change of users or roles that is in effect: " + remedy)
	}
	for id := range r.reports {
		if !slices.Contains(inspected.Members, Member{ID: id}) {
			return refuse("the surviving placement replicas do not know that node %s joined: "+remedy, r.name(id))
		}
	}
	return nil
}

// onSurvivors executes a step for ranges on the nodes of their survivors.
func (r *run) onSurvivors(ctx context.Context, step string, ranges []*Range) (map[ids.NodeID]*response, error) {
	reqs := map[ids.NodeID]*request{}
	for _, g := range ranges {
		r.addTarget(reqs, step, target{Replica: g.Survivor, Rebuilt: r.Rebuilt(g)})
	}
	resps, errs := r.s.callEach(ctx, reqs)
	return resps, r.stepError(step, errs)
}

func (r *run) addTarget(reqs map[ids.NodeID]*request, step string, t target) {
	node := t.Replica.Node
	if reqs[node] == nil {
		reqs[node] = &request{Step: step, Ballot: r.ballot, Seen: r.seen}
	}
	reqs[node].Targets = append(reqs[node].Targets, t)
}

// onAll executes a step on all surviving nodes.
func (r *run) onAll(ctx context.Context, req request) (map[ids.NodeID]*response, error) {
	reqs := map[ids.NodeID]*request{}
	req.Ballot = r.ballot
	for id := range r.reports {
		reqs[id] = &req
	}
	resps, errs := r.s.callEach(ctx, reqs)
	return resps, r.stepError(req.Step, errs)
}

// retry repeats an idempotent step until it succeeds or is rejected.
func retry(ctx context.Context, step func(context.Context) error) error {
	for began := time.Now(); ; {
		err := step(ctx)
		if err == nil || status.Code(err) == codes.FailedPrecondition || time.Since(began) > retryFor ||
			!clock.Sleep(ctx, retryPause) {
			return err
		}
	}
}

func (r *run) execute(ctx context.Context) error {
	lost := slices.Clone(r.unreachable)
	for id, m := range r.members {
		if m.Removed {
			lost = append(lost, id)
		}
	}
	r.s.cfg.Logger.Warn("recovering ranges that lost quorum",
		zap.Stringers("lost-nodes", lost), zap.Int("ranges", len(r.report.Ranges)))
	started := r.startEvent()
	r.ballot = r.survey.ballot + 1
	req := request{Step: stepFence, Lost: lost, InDoubt: r.report.InDoubt}
	for _, g := range r.Ranges {
		if g.Quorum(r.up) && !g.Quorum(r.votes) { // the end of a refusal restores its quorum
			req.Doomed = append(req.Doomed, doomOf(g))
		}
	}
	if _, err := r.onAll(ctx, req); err != nil {
		return err
	}
	r.report.Ranges = nil // drop the planned ranges; the report lists those that are actually rebuilt
	for _, step := range []func(context.Context) error{
		r.recheckWhole,
		r.recoverPlacement,
		r.dropReplaced,
		func(ctx context.Context) error { return r.removeNodes(ctx, lost) },
		func(ctx context.Context) error { return r.record(ctx, started) },
		r.promoteLearners,
		r.recoverRanges,
		r.dropReplaced,
		r.recreate,
		r.reconcileLeases,
	} {
		if err := retry(ctx, step); err != nil {
			return err
		}
	}
	ended := r.endEvent()
	if err := retry(ctx, func(ctx context.Context) error { return r.record(ctx, ended) }); err != nil {
		return err
	}
	_, err := r.onAll(ctx, request{Step: stepFinish})
	return err
}

// rebuild rebuilds ranges whose survivors have applied their whole logs, and adds them to the report.
func (r *run) rebuild(ctx context.Context, ranges []*Range) error {
	described, err := r.describe(ctx, ranges)
	if err != nil {
		return err
	}
	purges, err := r.planPurges(ctx, ranges, described)
	if err != nil {
		return err
	}
	for _, d := range described { // report them first, because a step that fails may have rebuilt some
		same := func(o *pontoonpb.RecoveredRange) bool { return o.Range.Id == d.Range.Id }
		r.report.Ranges = append(slices.DeleteFunc(r.report.Ranges, same), d)
	}
	reqs := map[ids.NodeID]*request{}
	for _, g := range ranges {
		r.addTarget(reqs, stepRebuild, target{Replica: g.Survivor, Rebuilt: r.Rebuilt(g), Purges: purges[g.ID]})
	}
	resps, errs := r.s.callEach(ctx, reqs)
	for _, resp := range resps {
		r.report.InheritedKeys += resp.Deleted
	}
	return r.stepError(stepRebuild, errs)
}

// recoverPlacement rebuilds the placement group if it lacks a quorum.
func (r *run) recoverPlacement(ctx context.Context) error {
	if err := r.refresh(ctx); err != nil || !r.placementLost() {
		return err
	}
	return r.rebuild(ctx, []*Range{r.Placement})
}

// dropReplaced removes the other surviving replicas of rebuilt ranges. They would serve stale reads.
func (r *run) dropReplaced(ctx context.Context) error {
	if err := r.refresh(ctx); err != nil {
		return err
	}
	reqs := map[ids.NodeID]*request{}
	for _, g := range append([]*Range{r.Placement}, r.Ranges...) {
		for _, old := range g.Replicas {
			d := g.Newest.Desc
			if _, member := d.NodeOf(old.ID); !member && old.Desc.Generation+skip <= d.Generation {
				r.addTarget(reqs, stepDrop, target{Replica: old})
			}
		}
	}
	_, errs := r.s.callEach(ctx, reqs)
	return r.stepError(stepDrop, errs)
}

// removeNodes records in the catalog that the lost nodes are gone, so that their replicas are replaced.
func (r *run) removeNodes(ctx context.Context, lost []ids.NodeID) error {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	r.s.cfg.Client.Hint(r.Placement.Survivor.Node)
	for _, id := range lost {
		removal := &pontoonpb.SetNodeState{Node: uint64(id), State: pontoonpb.NodeState_NODE_GONE}
		err := r.s.cfg.Client.ChangeNodeStates(ctx, removal, nil) // it is lost, whatever its state
		if err != nil && status.Code(err) != codes.NotFound {
			return err
		}
	}
	return nil
}

// promoteLearners promotes the surviving learners if no voting member survives. A learner serves neither clients
// nor the request to promote it.
func (r *run) promoteLearners(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	nodes, err := r.s.cfg.Client.CurrentNodes(ctx)
	nodes = slices.DeleteFunc(nodes, func(m placement.NodeInfo) bool { return !r.up(m.ID) })
	if err != nil || slices.ContainsFunc(nodes, func(m placement.NodeInfo) bool { return !ids.IsLearner(m.Labels) }) {
		return err
	}
	for _, m := range nodes {
		m.Labels = nil // see catalog.Catalog.promote
		if err := r.s.cfg.Client.AddNode(ctx, m); err != nil {
			return err
		}
	}
	return nil
}

// recoverRanges makes the surviving replicas apply the rest of their logs, which may split and merge ranges, and then
// rebuilds the ranges.
func (r *run) recoverRanges(ctx context.Context) error {
	for {
		if err := r.refresh(ctx); err != nil {
			return err
		}
		targets := r.targets()
		r.doomed = nil
		for _, g := range targets {
			r.doomed = append(r.doomed, doomOf(g))
		}
		if r.report.Compacted == 0 && (slices.ContainsFunc(targets, isUser) || overlapsAny(ids.UserSpace, r.Gaps)) {
			if err := r.compact(ctx); err != nil {
				return err
			}
		}
		tails := slices.DeleteFunc(slices.Clone(targets), func(g *Range) bool { return !g.Survivor.HasTail() })
		if len(tails) == 0 {
			r.seen.Floor = ids.Revision(r.report.Compacted)
			return r.rebuildAndPublish(ctx, targets)
		}
		if err := r.compactParticipants(ctx, tails); err != nil {
			return err
		}
		if err := r.replay(ctx, tails); err != nil {
			return err
		}
	}
}

// replay makes the survivors apply their log tails, the entries that they have not applied yet. That may restore a
// quorum in which any replica can lead, so all nodes first store that the ranges must not serve. They get a replay
// without targets.
func (r *run) replay(ctx context.Context, tails []*Range) error {
	req := request{Step: stepReplay}
	for _, g := range tails {
		req.Doomed = append(req.Doomed, doomOf(g))
	}
	if _, err := r.onAll(ctx, req); err != nil {
		return err
	}
	_, err := r.onSurvivors(ctx, stepReplay, tails)
	return err
}

func isUser(g *Range) bool { return ids.UserSpace.Covers(g.Span) }

func (r *run) rebuildAndPublish(ctx context.Context, targets []*Range) error {
	lookup, cancel := context.WithTimeout(ctx, surveyTimeout)
	listed, err := r.s.cfg.Client.CurrentDirectory(lookup)
	if cancel(); err != nil {
		return err
	}
	for _, g := range targets {
		g.outrank(listed)
	}
	if err := r.rebuild(ctx, targets); err != nil {
		return err
	}
	for _, g := range targets { // leaders would report them too, but seconds later
		once, cancel := context.WithTimeout(ctx, surveyTimeout)
		err := r.s.cfg.Client.UpdateRange(once, r.Rebuilt(g))
		if cancel(); err != nil {
			return err
		}
	}
	return nil
}

// compact discards the history that may differ from what clients have seen. It runs before any user range
// serves again, so that no watcher resumes across the lost writes.
func (r *run) compact(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	client := r.s.cfg.Client
	// A client that has seen the current revision resumes at the next one, and that must be below the floor.
	// The tombstones of purgeKeys get that revision.
	const unused = 2
	answer := make(chan exchange.Result, 1)
	client.Join(exchange.Join{Want: unused, Auth: exchange.Internal, Done: func(a exchange.Result) { answer <- a }})
	var floor ids.Revision
	select {
	case a := <-answer:
		if floor = a.First + unused - 1; a.Err != nil {
			return a.Err
		}
	case <-ctx.Done():
		return ctx.Err()
	}
	if err := client.Compact(ctx, floor); err != nil && !errors.Is(err, rpctypes.ErrGRPCCompacted) {
		return err
	}
	resps, err := r.onAll(ctx, request{Step: stepConfirm})
	if err == nil {
		err = r.restartBackups(ctx, resps, floor)
	}
	if err == nil {
		r.report.Compacted = int64(floor)
	}
	return err
}

// restartBackups makes the next backup a full one that begins at the floor. It ends the holds on older history,
// because a backup would ask for all that is held, and the rebuilt ranges reject that.
func (r *run) restartBackups(ctx context.Context, confirmed map[ids.NodeID]*response, floor ids.Revision) error {
	client, ended := r.s.cfg.Client, map[uint64]bool{}
	for _, resp := range confirmed {
		for _, h := range resp.Holds {
			if h.Revision >= floor || ended[h.ID] {
				continue
			}
			if err := client.EndHold(ctx, h.ID); err != nil {
				return err
			}
			ended[h.ID] = true
		}
	}
	settings, err := client.CurrentSettings(ctx)
	for name, value := range settings {
		if strings.HasPrefix(name, backupChains) && len(value) > 0 {
			err = errors.Join(err, client.PutSetting(ctx, name, nil))
		}
	}
	return err
}

// reconcileLeases checks the rebuilt user ranges. It checks all if the lease records may have changed.
func (r *run) reconcileLeases(ctx context.Context) error {
	var spans []ids.Span
	all := r.report.Interrupted
	for _, g := range r.report.Ranges {
		if d := wire.DescriptorFromProto(g.Range); d.ID != ids.PlacementRange {
			spans, all = append(spans, d.Span), all || !ids.UserSpace.Covers(d.Span)
		}
	}
	if all {
		spans = []ids.Span{ids.UserSpace}
	}
	resps, err := r.onAll(ctx, request{Step: stepLeases, Spans: spans})
	for _, resp := range resps {
		r.report.OrphanedKeys += resp.Deleted
	}
	return err
}

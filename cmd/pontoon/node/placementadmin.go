package node

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/api"
	"github.com/pontoon-kv/pontoon/backup/archive/job"
	"github.com/pontoon-kv/pontoon/cluster/bootstrap"
	"github.com/pontoon-kv/pontoon/cluster/nodechange"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
)

// placementAdmin connects the Admin service to placement. Its own methods are those that need more than the Client.
type placementAdmin struct {
	*placement.Client
	n *Node
}

var _ api.PlacementAdmin = placementAdmin{}

func newPlacementAdmin(n *Node) placementAdmin { return placementAdmin{Client: n.client, n: n} }

func (s placementAdmin) Judge(
	ctx context.Context, queries pontoonpb.AdminServer, q *pontoonpb.PlanQuery,
) (*pontoonpb.PlanReply, error) {
	connected := func(node ids.NodeID) bool { return node == s.n.id.Node || s.n.net.Alive(node) }
	return nodechange.Judge{Cluster: queries, Connected: connected}.Check(ctx, q)
}

func (s placementAdmin) PutSetting(ctx context.Context, name string, value []byte) error {
	if err := s.n.PutSetting(ctx, name, value); err != nil {
		return err
	}
	return s.n.frontend.confirmFence(ctx, name, value)
}

func (s placementAdmin) Merge(ctx context.Context, key []byte) (*pontoonpb.ChangeReply, error) {
	d, err := s.n.agent.Merge(ctx, key)
	if err != nil {
		return nil, err
	}
	return &pontoonpb.ChangeReply{Ranges: wire.DescriptorsToProto([]*ids.Descriptor{d})}, nil
}

func (s placementAdmin) Overview(ctx context.Context) (*pontoonpb.OverviewResponse, error) {
	out, err := s.n.client.Overview(ctx)
	if err == nil {
		s.addSettings(ctx, out)
		addOwn(s, out)
	}
	return out, err
}

// peerName names a node in the report of a split cluster. The report outlasts a removed node by minutes, in which a
// replacement may take its name. The operator must not be told to stop the replacement.
func (s placementAdmin) peerName(id ids.NodeID) string {
	if s.n.peers.Rejects(id) {
		return fmt.Sprintf("the former %s (ID %v)", s.n.nameOf(id), id)
	}
	return s.n.nameOf(id)
}

func (s placementAdmin) RangesAlone(r *pontoonpb.RangesRequest) (*pontoonpb.RangesResponse, error) {
	return overview.Rows(s.knownAlone(), r)
}

// knownAlone returns what this node knows without contacting others: all nodes and ranges if it has a placement
// replica, and otherwise its own ranges.
func (s placementAdmin) knownAlone() *overview.State {
	n := s.n
	if state, ok := n.placement.Alone(); ok {
		return state
	}
	c := &balancer.Cluster{Now: n.cfg.Clock.Now(), Settings: n.cfg.balance()}
	state := &overview.State{Cluster: c}
	for _, m := range n.peers.known() {
		founder := slices.ContainsFunc(n.id.Members, func(first bootstrap.Member) bool { return first.ID == m.ID })
		c.Nodes = append(c.Nodes, balancer.Node{
			ID: m.ID, Name: m.Name, Labels: m.Labels, State: balancer.NodeState(m.State),
			Live: m.ID == n.id.Node || n.net.Alive(m.ID), Expected: m.DiskID == 0 && !founder,
		})
		state.Nodes = append(state.Nodes, overview.Node{Record: catalog.NodeToProto(m)})
	}
	for _, d := range n.ranges.Descriptors() {
		c.Ranges = append(c.Ranges, balancer.Range{Desc: d, Leader: leaderOf(n, d.ID)})
	}
	return state
}

func leaderOf(n *Node, id ids.RangeID) ids.NodeID {
	s, _ := n.ranges.Status(id)
	return s.Leader
}

// incompleteShown is how long an incomplete backup is reported if its location has no schedule, and so may never be
// used again.
const incompleteShown = 24 * time.Hour

// addSettings adds invalid settings, and the state and problems of backups, to placement's overview.
func (s placementAdmin) addSettings(ctx context.Context, out *pontoonpb.OverviewResponse) {
	settings, err := s.n.client.StaleSettings(ctx)
	if err != nil {
		out.Errors = append(out.Errors, "failed to read the state of backups: "+err.Error())
		return
	}
	overview.Add(out, invalidSettings(settings)...)
	targets, now := job.Targets(settings), s.n.wall.Now()
	overview.Add(out, backupProblems(targets, now)...)
	overview.Add(out, slices.Concat(misdatedBackups(targets, now), stoppedSchedules(settings))...)
	out.Backups = backupOverview(targets, now)
}

// invalidSettingsMax limits the values that status names. The others appear once these are corrected.
const invalidSettingsMax = 20

// invalidSettings reports the stored values that are ignored.
func invalidSettings(stored map[string][]byte) (out []*pontoonpb.Problem) {
	errs := setting.Ignored(stored)
	for _, err := range errs[:min(len(errs), invalidSettingsMax)] {
		out = append(out, problem.SettingInvalid.New("a stored value is ignored: "+err.Error()))
	}
	return out
}

// stoppedSchedules warns of the schedules that a restore has stopped.
func stoppedSchedules(settings map[string][]byte) (out []*pontoonpb.Problem) {
	for _, t := range job.Stopped(settings) {
		text := fmt.Sprintf("a restore has stopped the backups to %s, which belongs to the original cluster", t.Location)
		out = append(out, problem.BackupStopped.New(text))
	}
	return out
}

// backupOverview lists the scheduled locations, then the most recent successful backup to any other location.
func backupOverview(all []*job.Target, now time.Time) *pontoonpb.BackupOverview {
	shown := job.Scheduled(all)
	var manual *job.Target
	for _, t := range all {
		if t.Schedule != nil || t.Status.Last.Time.IsZero() || len(job.Aliases(shown, t.Location)) > 0 {
			continue
		}
		if manual == nil || t.Status.Last.Time.After(manual.Status.Last.Time) {
			manual = t
		}
	}
	if manual != nil {
		shown = append(shown, manual)
	}
	out := &pontoonpb.BackupOverview{}
	for _, t := range shown {
		last := t.Status.Last
		l := &pontoonpb.BackupLocation{
			Location: t.Location, LastRevision: int64(last.Revision), Encrypted: last.Encrypted,
			Error: t.Status.Error, Overdue: t.Overdue(now), Running: t.Status.Running,
		}
		if t.Schedule != nil {
			l.EverySeconds = int64(t.Schedule.Every.Seconds())
		}
		if !last.Time.IsZero() {
			l.LastUnixMs = last.Time.UnixMilli()
		}
		out.Locations = append(out.Locations, l)
	}
	return out
}

func backupProblems(all []*job.Target, now time.Time) (out []*pontoonpb.Problem) {
	add := func(kind *problem.Kind, since time.Duration, format string, args ...any) {
		p := kind.New(fmt.Sprintf(format, args...))
		p.SinceMs = max(since, 0).Milliseconds()
		out = append(out, p)
	}
	for _, t := range job.Scheduled(all) {
		switch late := t.Late(now); {
		case t.Status.Error != "":
			add(problem.BackupFailed, late, "backups to %s fail: %s", t.Location, t.Status.Error)
		case t.Overdue(now):
			add(problem.BackupOverdue, late, "the backup to %s is overdue by %v", t.Location, late.Round(time.Second))
		}
	}
	for _, t := range all {
		alreadyFails := t.Schedule != nil && t.Status.Error != ""
		if l := t.OpenLoss(now); l != nil && !alreadyFails {
			add(problem.BackupsLost, now.Sub(l.Noticed), "%s has lost backups, including that of revision %d", t.Location, l.Revision)
		}
		age := now.Sub(t.Status.Incomplete.Time)
		if t.Schedule == nil && t.Status.Error != "" && age < incompleteShown {
			add(problem.BackupIncomplete, age, "the last backup to %s failed: %s", t.Location, t.Status.Error)
		}
	}
	return out
}

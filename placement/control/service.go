package control

import (
	"context"
	"errors"
	"strings"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/peer/walltime"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/internal/steplog"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
)

// Replica is all that a Service sees of the placement group.
type Replica interface {
	// Catalog returns a snapshot of the replica's catalog; see catalog.Catalog.Snapshot.
	Catalog() *catalog.Catalog
	// Present is false on a node that has no replica of the group.
	Present() bool
	Leads() bool
	// NotLeader returns the error that makes a caller retry at the leader.
	NotLeader() error
	// Propose calls done exactly once, from any goroutine. done must not block.
	Propose(c *pontoonpb.PlacementCommand, done func(catalog.Result))
	// TransferTo and ChangeReplicas execute the steps for the placement group itself.
	TransferTo(ctx context.Context, to ids.NodeID) error
	ChangeReplicas(ctx context.Context, op *pontoonpb.ChangeReplicasRequest) error
}

// Config configures a Service.
type Config struct {
	Node      ids.NodeID
	Clock     clock.Clock
	Wall      *walltime.Clock // for pins and events; nil: the machine's clock
	Transport interface{ Alive(ids.NodeID) bool }
	Logger    *zap.Logger

	// Seen reports whether other nodes have heard from a node. It must not block.
	Seen func(ids.NodeID) bool
	// InheritAudit copies the audit files of a leaving node to another. The node is removed only once that succeeds.
	InheritAudit func(context.Context, AuditCopy) error
	// AuditSealTime is for how long a final copy keeps its source from serving audited calls.
	AuditSealTime time.Duration
	// Executor executes the steps for all other ranges.
	Executor Executor
	// Balance has the values of settings that the operator has not set.
	Balance balancer.Settings
	// Retention is that of this node's flags.
	Retention setting.RetentionPolicy
}

// Service plans for the cluster while its replica leads.
type Service struct {
	cfg     Config
	log     *zap.Logger
	replica Replica

	reports    reports
	findings   findings
	retirement retirement
	stepCounts steplog.Counters // of all leaderships of this process
	steps      sync.WaitGroup   // rebalancing steps and the retirement in flight

	// replyMu is held from taking a snapshot of the catalog until the quotas and closed have followed it. So they never
	// return to an older one.
	replyMu sync.Mutex
	closed  closedSpans // guarded by replyMu
}

// New returns a Service that does nothing until Run.
func New(cfg Config, replica Replica) (*Service, error) {
	if cfg.Seen == nil || cfg.Executor == nil || cfg.InheritAudit == nil {
		return nil, errors.New("control: Config needs Seen, Executor and InheritAudit")
	}
	return &Service{cfg: cfg, log: cfg.Logger, replica: replica}, nil
}

// Elected discards the state of an earlier leadership. The replica calls it before Leads becomes true.
func (s *Service) Elected() { s.reports.forget() }

// NodesChanged follows a command that has changed the record of a node. The replica calls it before Catalog shows the change.
func (s *Service) NodesChanged(c *pontoonpb.PlacementCommand) { s.retirement.noteNodeChange(c) }

// closedSpans caches the settings of pontoon adopt that every node's gate needs.
type closedSpans struct {
	version uint64 // of the settings
	records []*pontoonpb.SettingRecord
}

func (c *closedSpans) of(k *catalog.Catalog) []*pontoonpb.SettingRecord {
	if c.version != k.SettingsVersion() {
		c.version, c.records = k.SettingsVersion(), nil
		for name, value := range k.Settings() {
			if len(value) > 0 && strings.HasPrefix(name, gate.ClosedSetting) {
				c.records = append(c.records, &pontoonpb.SettingRecord{Name: name, Value: value})
			}
		}
	}
	return c.records
}

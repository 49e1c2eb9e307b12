package admin

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

// Records judges and commits the changes of settings. Package cluster/records implements it.
type Records interface {
	SettingPut(context.Context, setting.Caller, *pontoonpb.SettingRecord) error
	BalanceSet(context.Context, setting.Caller, *pontoonpb.BalanceSetRequest) (*pontoonpb.BalanceSetResponse, error)
	RuleSet(context.Context, setting.Caller, *pontoonpb.RuleSetRequest) (*pontoonpb.RuleSetResponse, error)
	QuotaSet(context.Context, setting.Caller, *pontoonpb.QuotaSetRequest) (*pontoonpb.QuotaSetResponse, error)
	RetentionSet(context.Context, setting.Caller, *pontoonpb.RetentionSetRequest) (*pontoonpb.RetentionSetResponse, error)
	BackupSchedule(context.Context, setting.Caller, *pontoonpb.BackupScheduleRequest) (*pontoonpb.BackupScheduleResponse, error)
	BackupStart(context.Context, setting.Caller, *pontoonpb.BackupStartRequest) (*pontoonpb.BackupHandle, error)
	BackupStatus(context.Context, setting.Caller, *pontoonpb.BackupHandle) (*pontoonpb.BackupStatusResponse, error)
	AdoptionRelease(context.Context, setting.Caller, *pontoonpb.AdoptionReleaseRequest) (*pontoonpb.Recorded, error)
}

func (s *Service) caller(ctx context.Context) setting.Caller {
	return setting.Caller{User: s.deps.Guard.User(ctx), Root: guard.CallerOf(ctx).Root}
}

// askRecords calls a method of Records, with the timeout and the errors of a client request.
func askRecords[R, T proto.Message](
	ctx context.Context, s *Service, method func(context.Context, setting.Caller, R) (T, error), r R,
) (T, error) {
	return askPlacement(ctx, s, func(ctx context.Context, _ PlacementAdmin) (T, error) { return method(ctx, s.caller(ctx), r) })
}

// noteSnapshotWithin keeps a snapshot without quorum from waiting for the placement group.
const noteSnapshotWithin = time.Second

// NoteSnapshot records for status that a snapshot of the whole cluster was sent. Its client may have hung up since.
func (s *Service) NoteSnapshot(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), noteSnapshotWithin)
	defer cancel()
	now := s.deps.Wall.Now().UTC().Format(time.RFC3339)
	_ = s.deps.Placement.PutSetting(ctx, setting.LastSnapshot, []byte(now)) // status then shows the previous one
}

// BalanceSet implements pontoonpb.AdminServer.
func (s *Service) BalanceSet(ctx context.Context, r *pontoonpb.BalanceSetRequest) (*pontoonpb.BalanceSetResponse, error) {
	return askRecords(ctx, s, s.deps.Records.BalanceSet, r)
}

// RuleSet implements pontoonpb.AdminServer.
func (s *Service) RuleSet(ctx context.Context, r *pontoonpb.RuleSetRequest) (*pontoonpb.RuleSetResponse, error) {
	return askRecords(ctx, s, s.deps.Records.RuleSet, r)
}

// QuotaSet implements pontoonpb.AdminServer.
func (s *Service) QuotaSet(ctx context.Context, r *pontoonpb.QuotaSetRequest) (*pontoonpb.QuotaSetResponse, error) {
	return askRecords(ctx, s, s.deps.Records.QuotaSet, r)
}

// RetentionSet implements pontoonpb.AdminServer.
func (s *Service) RetentionSet(ctx context.Context, r *pontoonpb.RetentionSetRequest) (*pontoonpb.RetentionSetResponse, error) {
	return askRecords(ctx, s, s.deps.Records.RetentionSet, r)
}

// BackupSchedule implements pontoonpb.AdminServer.
func (s *Service) BackupSchedule(ctx context.Context, r *pontoonpb.BackupScheduleRequest) (*pontoonpb.BackupScheduleResponse, error) {
	return askRecords(ctx, s, s.deps.Records.BackupSchedule, r)
}

// BackupStart implements pontoonpb.AdminServer.
func (s *Service) BackupStart(ctx context.Context, r *pontoonpb.BackupStartRequest) (*pontoonpb.BackupHandle, error) {
	return askRecords(ctx, s, s.deps.Records.BackupStart, r)
}

// BackupStatus implements pontoonpb.AdminServer.
func (s *Service) BackupStatus(ctx context.Context, r *pontoonpb.BackupHandle) (*pontoonpb.BackupStatusResponse, error) {
	return askRecords(ctx, s, s.deps.Records.BackupStatus, r)
}

// AdoptionRelease implements pontoonpb.AdminServer.
func (s *Service) AdoptionRelease(ctx context.Context, r *pontoonpb.AdoptionReleaseRequest) (*pontoonpb.Recorded, error) {
	return askRecords(ctx, s, s.deps.Records.AdoptionRelease, r)
}

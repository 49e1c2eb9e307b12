package api

import (
	"context"

	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// fakeRecords accepts every change.
type fakeRecords struct{}

func (fakeRecords) SettingPut(context.Context, setting.Caller, *pontoonpb.SettingRecord) error {
	return nil
}

func (fakeRecords) BalanceSet(context.Context, setting.Caller, *pontoonpb.BalanceSetRequest) (*pontoonpb.BalanceSetResponse, error) {
	return &pontoonpb.BalanceSetResponse{}, nil
}

func (fakeRecords) RuleSet(context.Context, setting.Caller, *pontoonpb.RuleSetRequest) (*pontoonpb.RuleSetResponse, error) {
	return &pontoonpb.RuleSetResponse{}, nil
}

func (fakeRecords) QuotaSet(context.Context, setting.Caller, *pontoonpb.QuotaSetRequest) (*pontoonpb.QuotaSetResponse, error) {
	return &pontoonpb.QuotaSetResponse{}, nil
}

func (fakeRecords) RetentionSet(context.Context, setting.Caller, *pontoonpb.RetentionSetRequest) (*pontoonpb.RetentionSetResponse, error) {
	return &pontoonpb.RetentionSetResponse{}, nil
}

func (fakeRecords) BackupSchedule(context.Context, setting.Caller, *pontoonpb.BackupScheduleRequest) (*pontoonpb.BackupScheduleResponse, error) {
	return &pontoonpb.BackupScheduleResponse{}, nil
}

func (fakeRecords) BackupStart(context.Context, setting.Caller, *pontoonpb.BackupStartRequest) (*pontoonpb.BackupHandle, error) {
	return &pontoonpb.BackupHandle{}, nil
}

func (fakeRecords) BackupStatus(context.Context, setting.Caller, *pontoonpb.BackupHandle) (*pontoonpb.BackupStatusResponse, error) {
	return &pontoonpb.BackupStatusResponse{}, nil
}

func (fakeRecords) AdoptionRelease(context.Context, setting.Caller, *pontoonpb.AdoptionReleaseRequest) (*pontoonpb.Recorded, error) {
	return &pontoonpb.Recorded{}, nil
}

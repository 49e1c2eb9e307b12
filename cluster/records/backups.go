package records

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/backup/archive/job"
	"github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
)

// backupSettings begins the names of all settings of backups. Their progress changes all the time, so no commit depends on it.
const backupSettings = "backup/"

// BackupStart implements the admin call.
func (s *Service) BackupStart(ctx context.Context, _ setting.Caller, r *pontoonpb.BackupStartRequest) (*pontoonpb.BackupHandle, error) {
	location, err := checkTarget(r.Location, r.Recipients, r.Plaintext)
	if err != nil {
		return nil, setting.Invalid(err)
	}
	ask := job.Request{ID: rand.Uint64() | 1, Full: r.Full, Recipients: r.Recipients, Plaintext: r.Plaintext, AcceptLoss: r.AcceptLoss}
	handle := &pontoonpb.BackupHandle{Id: ask.ID}
	in := scope{read: []string{backupSettings}, unchanged: []string{setting.BackupRequestPrefix}}
	_, err = s.change(ctx, in, false, func(d *draft) error {
		all := job.Targets(d.before)
		handle.Location = spelling(location, job.Aliases(all, location))
		put := job.RequestSetting(handle.Location, targetAt(all, handle.Location).NextRequest(ask))
		return d.put(put.Name, put.Value)
	})
	return handle, err
}

// BackupStatus implements the admin call.
func (s *Service) BackupStatus(ctx context.Context, _ setting.Caller, r *pontoonpb.BackupHandle) (*pontoonpb.BackupStatusResponse, error) {
	settings, err := s.Placement.SettingsUnder(backupSettings)(ctx)
	if err != nil {
		return nil, err
	}
	all := job.Targets(settings)
	t := targetAt(all, r.Location)
	resp := &pontoonpb.BackupStatusResponse{Text: "waiting for the cluster"}
	switch st := &t.Status; {
	case t.Request == nil || r.Id == 0:
		return nil, refuse(codes.NotFound, "no such backup was started at %s", r.Location)
	case st.Request == r.Id && st.RequestError != "":
		resp.State, resp.Text = pontoonpb.BackupStatusResponse_FAILED, st.RequestError
	case st.Request == r.Id:
		last := cmp.Or(st.RequestResult, st.Last)
		resp = &pontoonpb.BackupStatusResponse{
			State: pontoonpb.BackupStatusResponse_DONE, Text: resultText(&last), Warnings: s.lossWarnings(t),
			Revision: int64(last.Revision), BaseRevision: int64(last.Base), Bytes: last.Bytes,
			Pieces: int64(last.Ranges), DonePieces: int64(last.Ranges),
		}
	case t.Request.ID != r.Id && t.Request.ID == st.Request:
		resp.State = pontoonpb.BackupStatusResponse_REPLACED
	case st.Running && st.Total > 0:
		resp = &pontoonpb.BackupStatusResponse{
			State: pontoonpb.BackupStatusResponse_RUNNING, Revision: int64(st.Revision), Bytes: st.Bytes,
			Pieces: int64(st.Total), DonePieces: int64(st.Done),
			Text: fmt.Sprintf("revision %d: %d of %s, %s",
				st.Revision, st.Done, humanize.Count(st.Total, "piece"), humanize.Bytes(uint64(st.Bytes))),
		}
	case slices.ContainsFunc(all, func(other *job.Target) bool { return other.Status.Running }):
		resp.State = pontoonpb.BackupStatusResponse_RUNNING
	}
	return resp, nil
}

// targetAt returns what the cluster knows of one spelling of a location.
func targetAt(all []*job.Target, location string) *job.Target {
	if i := slices.IndexFunc(all, func(t *job.Target) bool { return t.Location == location }); i >= 0 {
		return all[i]
	}
	return &job.Target{}
}

// spelling returns the name of a location's settings. That is the one in use, unless the operator names
// another region or other credentials.
func spelling(location string, aliases []*job.Target) string {
	for _, t := range aliases {
		stored, _ := store.Clean(t.Location) // if that fails, it is not the same
		if stored == location || t.Schedule != nil && location == store.Identity(location) {
			return t.Location
		}
	}
	return location
}

// resultText describes a backup that was made.
func resultText(r *job.Result) string {
	switch {
	case r.Unchanged:
		return fmt.Sprintf("revision %d: no key has changed since the last backup", r.Revision)
	case r.Base == 0:
		return fmt.Sprintf("full backup of revision %d: %s, %s in %s",
			r.Revision, humanize.Count(r.Ranges, "piece"), humanize.Bytes(uint64(r.Bytes)), humanize.Duration(r.Took))
	}
	return fmt.Sprintf("incremental backup from revision %d to %d: %d of %s changed, %s in %s", r.Base, r.Revision,
		r.Changed, humanize.Count(r.Ranges, "piece"), humanize.Bytes(uint64(r.Bytes)), humanize.Duration(r.Took))
}

func (s *Service) lossWarnings(t *job.Target) []string {
	lost := t.RecentLoss(s.Now())
	if lost == nil {
		return nil
	}
	return []string{t.Location + ": " + lost.Text(func(t time.Time) string { return t.UTC().Format(time.DateTime + " MST") })}
}

// checkTarget checks where and how backups are to be written. It returns the location in the form in which all nodes know it.
func checkTarget(location string, recipients []string, plaintext bool) (string, error) {
	cleaned, err := store.Clean(location)
	if err != nil {
		return "", err
	}
	if !strings.Contains(location, "://") && !filepath.IsAbs(location) { // each node has its own working directory
		return "", fmt.Errorf("invalid location %s: expected s3://BUCKET/PREFIX or an absolute path", location)
	}
	if plaintext && len(recipients) > 0 {
		return "", errors.New("invalid encryption: expected recipients or plaintext, not both")
	}
	_, err = archive.ParseRecipients(recipients)
	return cleaned, err
}

// judgeBackupSetting judges a whole request or schedule, as the commands of 0.9.0 put them.
func (s *Service) judgeBackupSetting(ctx context.Context, d *draft, name string, value []byte) error {
	if location, ok := strings.CutPrefix(name, setting.BackupRequestPrefix); ok && len(value) > 0 {
		var r job.Request
		undecodable := setting.Decode(name, value, &r)
		_, err := checkTarget(location, r.Recipients, r.Plaintext)
		return setting.Invalid(cmp.Or(undecodable, err))
	}
	location, ok := strings.CutPrefix(name, setting.SchedulePrefix)
	if !ok || len(value) == 0 {
		return nil
	}
	var schedule job.Schedule
	undecodable := setting.Decode(name, value, &schedule)
	_, err := checkTarget(location, schedule.Recipients, schedule.Plaintext)
	if err := cmp.Or(undecodable, schedule.Check(), err); err != nil {
		return setting.Invalid(err)
	}
	return s.vetSchedule(ctx, d, location, &schedule)
}

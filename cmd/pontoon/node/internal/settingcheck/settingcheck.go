// Package settingcheck extends package setting to the settings of backups and status, whose types it cannot import.
package settingcheck

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/backup/archive/job"
	"github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

var schedulePrefix, requestPrefix = job.ScheduleSetting("", nil).Name, job.RequestSetting("", nil).Name

// Usable rejects a value that its readers would ignore. The placement leader checks too, but it may run an earlier release.
func Usable(name string, value []byte) error {
	return setting.Invalid(cmp.Or(setting.Check(name, value), unusableSchedule(name, value)))
}

func unusableSchedule(name string, value []byte) error {
	if len(value) > 0 && strings.HasPrefix(name, schedulePrefix) && job.Targets(map[string][]byte{name: value})[0].Schedule == nil {
		return fmt.Errorf("invalid backup schedule in the setting %q: expected JSON with a positive interval", name)
	}
	return nil
}

// FromClient makes the additional checks for the admin API. A stored schedule that fails them still runs, because its
// backups are worth more than none.
func FromClient(name string, value []byte) error {
	var err error
	switch {
	case len(value) == 0:
	case strings.HasPrefix(name, schedulePrefix):
		var s job.Schedule
		if err = setting.Decode(name, value, &s); err == nil && s.HoldMax < 0 {
			err = fmt.Errorf("invalid --hold-max %v: expected at least 0", s.HoldMax)
		}
		err = cmp.Or(err, s.Check(), checkTarget(name[len(schedulePrefix):], s.Recipients, s.Plaintext))
	case strings.HasPrefix(name, requestPrefix):
		var r job.Request
		if err = setting.Decode(name, value, &r); err == nil {
			err = checkTarget(name[len(requestPrefix):], r.Recipients, r.Plaintext)
		}
	case name == overview.PausedSetting:
		err = setting.Decode(name, value, &map[string]overview.PausedBy{})
	case name == overview.EventsSetting, name == overview.RecoveriesSetting:
		err = fmt.Errorf("invalid setting %q: the cluster records its events there; choose another name", name)
	case name == setting.Links:
		err = fmt.Errorf("invalid setting %q: the cluster records its linked keys there; choose another name", name)
	}
	return setting.Invalid(err)
}

func checkTarget(location string, recipients []string, plaintext bool) error {
	if _, err := store.Clean(location); err != nil {
		return err
	}
	if !strings.Contains(location, "://") && !filepath.IsAbs(location) { // each node has its own working directory
		return fmt.Errorf("invalid location %s: expected s3://BUCKET/PREFIX or an absolute path", location)
	}
	if plaintext && len(recipients) > 0 {
		return errors.New("invalid encryption: expected recipients or plaintext, not both")
	}
	_, err := archive.ParseRecipients(recipients)
	return err
}

// problemsMax limits the values that status names. The others appear once these are corrected.
const problemsMax = 20

// Problems reports the stored values that are ignored.
func Problems(stored map[string][]byte) (out []*pontoonpb.Problem) {
	errs := setting.Ignored(stored)
	for _, name := range slices.Sorted(maps.Keys(stored)) {
		if err := unusableSchedule(name, stored[name]); err != nil {
			errs = append(errs, err)
		}
	}
	for _, err := range errs[:min(len(errs), problemsMax)] {
		out = append(out, problem.SettingInvalid.New("a stored value is ignored: "+err.Error()))
	}
	return out
}

package setting

import (
	"strings"

	"github.com/pontoon-kv/pontoon/placement/rule"
)

// The prefixes under which package job keeps backup schedules. Each is followed by a location.
const (
	SchedulePrefix = "backup/schedule/"
	// StoppedSchedulePrefix differs from SchedulePrefix, so that earlier releases do not run the schedule.
	StoppedSchedulePrefix = "backup/stopped/"
)

// Portable returns the settings that snapshot files carry. Quotas and placement rules describe the data and its tenants, so they
// apply in whichever cluster restores the file. Backup schedules become stopped ones, because their locations belong to this cluster.
func Portable(all map[string][]byte) map[string][]byte {
	portable := map[string][]byte{}
	for name, value := range all {
		describesData := isQuota(name, value) || rule.IsSetting(name)
		isStoppedSchedule := strings.HasPrefix(name, StoppedSchedulePrefix)
		if len(value) > 0 && (describesData || isStoppedSchedule) {
			portable[name] = value
		}
	}
	for name, value := range all {
		if location, ok := strings.CutPrefix(name, SchedulePrefix); ok && len(value) > 0 {
			portable[StoppedSchedulePrefix+location] = value
		}
	}
	return portable
}

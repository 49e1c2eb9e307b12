package job

import (
	"maps"
	"slices"
	"strings"
)

// A restored cluster has another history than the original, so it cannot continue in the original's locations. It gets their
// schedules as stopped ones (see setting.Portable), which make no backups. They remind the operator that backups have ended.

// Stopped returns the stopped schedules in the settings, in the order of locations.
func Stopped(settings map[string][]byte) (out []*Target) {
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		location, ok := strings.CutPrefix(name, stoppedPrefix)
		if !ok {
			continue
		}
		t := &Target{Location: location}
		t.read(schedulePrefix, settings[name])
		if t.Schedule != nil {
			out = append(out, t)
		}
	}
	return out
}

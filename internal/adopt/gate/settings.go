package gate

import (
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
)

// StatePrefix begins the keys in which adoptions keep their progress.
const StatePrefix = "pontoon:adopt/"

// The cluster settings of adoptions.
const (
	SettingPrefix = "adopt/"
	// ClosedSetting, followed by an adoption's name, holds its closed spans as JSON.
	ClosedSetting = SettingPrefix + "closed/"
	// RevisionSetting holds a decimal revision, to which the sequencer skips if it is behind.
	RevisionSetting = SettingPrefix + "min-revision"
	// ReleaseSetting takes a Release as JSON. It is executed, and not stored.
	ReleaseSetting = SettingPrefix + "release-leases"
)

const (
	// RevisionMax keeps revisions exact for clients that parse them as floating-point numbers.
	RevisionMax = 1 << 52
	// HeldTTLMin is the shortest TTL of a lease that waits for a cut, in seconds: 126 years.
	HeldTTLMin = 4_000_000_000
	// ReleaseMax limits the leases of one Release.
	ReleaseMax = 1024
)

// Release gives leases their real TTLs. It skips those whose TTL is not HeldTTL, so it can be repeated.
type Release struct {
	HeldTTL int64           `json:"heldTTL"`
	TTLs    map[int64]int64 `json:"ttls"` // by lease ID
}

// ParseRelease reads a value of ReleaseSetting.
func ParseRelease(value []byte) (r Release, err error) {
	if json.Unmarshal(value, &r) != nil || r.HeldTTL < HeldTTLMin || len(r.TTLs) > ReleaseMax {
		return r, invalid(ReleaseSetting, value)
	}
	return r, nil
}

// ParseRevision reads a value of RevisionSetting. It returns 0 if that is empty or invalid.
func ParseRevision(value []byte) int64 {
	if len(value) == 0 {
		return 0
	}
	if n, err := strconv.ParseInt(string(value), 10, 64); err == nil && n > 0 && n <= RevisionMax {
		return n
	}
	return 0
}

// CheckSetting returns an error if a stored setting of an adoption is unusable.
func CheckSetting(name string, value []byte) error {
	if name == RevisionSetting && ParseRevision(value) == 0 ||
		strings.HasPrefix(name, ClosedSetting) && json.Unmarshal(value, new([]Span)) != nil {
		return invalid(name, value)
	}
	return nil
}

func invalid(name string, value []byte) error {
	return fmt.Errorf("invalid value %.40q of the setting %q: only pontoon adopt should set it", value, name)
}

package gate

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// StatePrefix begins the keys in which adoptions keep their progress.
const StatePrefix = "pontoon:adopt/"

// The cluster settings of adoptions.
const (
	SettingPrefix = "adopt/"
	// ClosedSetting, followed by an adoption's name, holds its closed spans as JSON.
	ClosedSetting = SettingPrefix + "closed/"
	// FenceSetting, followed by a name for one cut, holds a Fence. Storing it succeeds only once all nodes enforce it.
	FenceSetting = ClosedSetting + "moved."
	// PartialSetting, followed by an adoption's name, holds PartialValue while even root must not read its copy. It counts
	// only beside the ClosedSetting. To 0.8.0, it is one that closes nothing.
	PartialSetting = ClosedSetting + "partial."
	PartialValue   = "[]"
	// RevisionSetting holds a decimal revision, to which the sequencer skips if it is behind.
	RevisionSetting = SettingPrefix + "min-revision"
	// ReleaseSetting takes a Release as JSON. It is executed, and not stored. Only the adopters of 0.9.0 put it.
	ReleaseSetting = SettingPrefix + "release-leases"
)

// TokenStore changes settings with a fencing token.
type TokenStore interface {
	PutSettingWithToken(ctx context.Context, name string, value []byte, token uint64) error
}

// ErrStaleToken rejects a change of a ClosedSetting that a later one has overtaken.
var ErrStaleToken = status.Error(codes.FailedPrecondition, "pontoon: the setting was last changed with a higher fencing token")

// IsClosedSetting reports whether a setting closes the prefix of a destination. Only these take a fencing token.
func IsClosedSetting(name string) bool {
	return strings.HasPrefix(name, ClosedSetting) && !strings.HasPrefix(name, FenceSetting)
}

// Fence closes the keys that another cluster has adopted from this one. 0.4.0 rejects its JSON as invalid.
type Fence struct {
	Spans []Span `json:"spans"`
}

// ReopenCommand returns the command that removes the setting of a Fence.
func ReopenCommand(setting string) string { return "pontoon cluster settings " + setting + "=" }

// RevisionMax keeps revisions exact for clients that parse them as floating-point numbers.
const RevisionMax = 1 << 52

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
		strings.HasPrefix(name, ClosedSetting) && !new(closure).parse(name, value) {
		return invalid(name, value)
	}
	return nil
}

func invalid(name string, value []byte) error {
	return fmt.Errorf("invalid value %.40q of the setting %q: only pontoon adopt should set it", value, name)
}

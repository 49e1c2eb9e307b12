package problem

import "strings"

// These begin the RangeRow.Problem of a range that cannot serve. Nodes match on them, also across releases.
const (
	RangeLost       = "has lost quorum"
	RangeLeaderless = "has had no leader"
)

// IsOutage reports whether a RangeRow.Problem says that the range cannot serve.
func IsOutage(text string) bool {
	return strings.HasPrefix(text, RangeLost) || strings.HasPrefix(text, RangeLeaderless)
}

package gate

import (
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// CheckOpen returns an error if an adoption or a fence in the settings makes any key with a prefix read-only.
func CheckOpen(settings map[string][]byte, prefix []byte) error {
	for _, c := range parse(settings) {
		switch {
		case !slices.ContainsFunc(c.Spans, Prefix(string(prefix)).Overlaps):
		case c.moved:
			return status.Errorf(codes.FailedPrecondition,
				"pontoon: keys under %q have moved to another cluster, and are read-only here until `%s`", prefix, ReopenCommand(c.setting))
		default:
			return status.Errorf(codes.FailedPrecondition, "pontoon: keys under %q are being adopted: "+
				"finish that, or run `pontoon adopt abort %s`", prefix, c.setting[len(ClosedSetting):])
		}
	}
	return nil
}

package gate

import (
	"context"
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
			return c.unfinished(string(prefix))
		}
	}
	return nil
}

// Adoptions returns the keys of the adoptions that the settings keep closed, by name.
func Adoptions(settings map[string][]byte) map[string][]Span {
	all := map[string][]Span{}
	for _, c := range parse(settings) {
		if !c.moved {
			all[c.adoption()] = c.Spans
		}
	}
	return all
}

func (c *closure) unfinished(prefix string) error {
	return status.Errorf(codes.FailedPrecondition, "pontoon: keys under %q are being adopted: "+
		"finish that, or run `pontoon adopt abort %s`", prefix, c.adoption())
}

// AdmitExport returns an error if an adoption that is not cut has keys with a prefix. A stale export needs no quorum.
func (g *Gate) AdmitExport(ctx context.Context, prefix string, stale bool) error {
	if stale {
		g.tryRefresh(ctx)
	} else if err := g.Refresh(ctx); err != nil {
		return err
	}
	for _, c := range g.known() {
		if !c.moved && slices.ContainsFunc(c.Spans, Prefix(prefix).Overlaps) {
			return c.unfinished(prefix)
		}
	}
	return nil
}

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

// Export checks an export of a prefix, which may wait and be read for longer than an adoption lasts.
type Export struct {
	gate   *Gate
	prefix string
	stale  bool
	seen   *closures // by the last Check
}

// Export returns the check of one export. A stale one needs no quorum.
func (g *Gate) Export(prefix string, stale bool) *Export {
	return &Export{gate: g, prefix: prefix, stale: stale}
}

// Check returns an error if an adoption that is not cut has keys with the prefix, or had some since the last call.
func (e *Export) Check(ctx context.Context) error {
	if e.stale {
		e.gate.tryRefresh(ctx)
	} else if err := e.gate.Refresh(ctx); err != nil {
		return err
	}
	current := e.gate.closed.Load()
	if c := current.adoptionOf(e.prefix); c != nil {
		return c.unfinished(e.prefix)
	}
	for past := e.seen; past != nil; past = past.next.Load() {
		if past.adoptionOf(e.prefix) != nil {
			return status.Errorf(codes.FailedPrecondition, "pontoon: keys under %q were being adopted during the export: repeat it", e.prefix)
		}
	}
	e.seen = current
	return nil
}

// adoptionOf returns an adoption that has keys with a prefix, or nil.
func (cs *closures) adoptionOf(prefix string) *closure {
	for _, c := range cs.all {
		if !c.moved && slices.ContainsFunc(c.Spans, Prefix(prefix).Overlaps) {
			return &c
		}
	}
	return nil
}

package router

import (
	"fmt"

	"github.com/pontoon-kv/pontoon/internal/invariants"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// checkTable checks that the cache has at most one route for each key, in key order.
func checkTable(table []*Route) error {
	if err := invariants.Disjoint(table, func(r *Route) ids.Span { return r.desc.Span }); err != nil {
		return fmt.Errorf("range cache: %w", err)
	}
	return nil
}

// checkRoutes checks that a read gets each key of its span from exactly one range.
func checkRoutes(span ids.Span, routes []*Route) error {
	if err := invariants.Tiled(span, routes, func(r *Route) ids.Span { return span.Intersect(r.desc.Span) }); err != nil {
		return fmt.Errorf("routes of a read: %w", err)
	}
	return nil
}

package leaseowner

import "context"

type (
	filterKey struct{}
	pinsKey   struct{}
)

// WithFilter returns a context in which the lease service sees only the leases that f selects.
func WithFilter(ctx context.Context, f Filter) context.Context {
	if f == FilterOf(ctx) {
		return ctx
	}
	return context.WithValue(ctx, filterKey{}, f)
}

// FilterOf returns the filter of a request, or nil.
func FilterOf(ctx context.Context) Filter {
	f, _ := ctx.Value(filterKey{}).(Filter)
	return f
}

// WithPins returns a context for a Put or Txn whose leases were checked. p must not be modified afterwards.
func WithPins(ctx context.Context, p Pins) context.Context {
	if len(p) == 0 {
		return ctx
	}
	return context.WithValue(ctx, pinsKey{}, p)
}

// PinsOf returns the pins of a request, or nil.
func PinsOf(ctx context.Context) Pins {
	p, _ := ctx.Value(pinsKey{}).(Pins)
	return p
}

package diskread

import (
	"context"

	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
)

// Gate is what the layers above the ranges know of the disk: whether reads are cold, and the pool that runs them while
// they are. The zero value is never cold.
type Gate struct {
	IO *diskio.Disk
	*Pool
}

// Cold reports whether reads have to use the pool.
func (g Gate) Cold() bool { return g.IO.Cold() }

// Congested reports whether a new read of a flow would wait for several times the disk's latency.
func (p *Pool) Congested(f Flow) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	q := p.mu.jobs.Flow(f)
	return q != nil && int(q.Cost)*p.mu.jobs.NumFlows() >= 2*(depthMin+p.mu.extra)
}

type classKey struct{}

// WithClass sets the class of the reads that are made on behalf of ctx.
func WithClass(ctx context.Context, c Class) context.Context {
	return context.WithValue(ctx, classKey{}, c)
}

// ClassOf returns the class that WithClass has set, or otherwise the given one.
func ClassOf(ctx context.Context, otherwise Class) Class {
	if c, ok := ctx.Value(classKey{}).(Class); ok {
		return c
	}
	return otherwise
}

package rangegroup

import (
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/rangestats"
	"go.uber.org/zap"
)

// inheritance is the size of a replica's history from before a tenant's start. Only garbage collection changes it.
type inheritance struct {
	span             ids.Span
	start, collected ids.Revision
	bytes            atomic.Int64 // -1 until it is scanned
	failed           atomic.Bool
}

// inherited returns the bytes of history in a span up to a tenant's start, or false until a background scan has measured
// them. The caller holds the lock of the accounts.
func (a *quotaAccount) inherited(r *Replica, span ids.Span, start, collected ids.Revision) (int64, bool) {
	if in := a.inheritance; in != nil && in.start == start && in.collected == collected && !in.failed.Load() &&
		in.span.Covers(span) && span.Covers(in.span) {
		bytes := in.bytes.Load()
		return bytes, bytes >= 0
	}
	scanning := &r.stats.accounts.scanning
	if !scanning.CompareAndSwap(false, true) {
		return 0, false
	}
	in := &inheritance{span: span, start: start, collected: collected}
	in.bytes.Store(-1)
	a.inheritance = in
	r.host.replicas.Go(func() { // it fails only if the host is closed
		defer scanning.Store(false)
		if err := tasks.Protect(func() error { return in.scan(r.host) }); err != nil {
			r.log.Debug("failed to measure the history before a tenant's start; will retry", zap.Error(err))
			in.failed.Store(true)
		}
	})
	return 0, false
}

func (in *inheritance) scan(h *Host) error {
	view := h.engine.View()
	defer view.Close()
	builder, job := rangestats.NewBuilder(in.span), beginScan(h.engine.IO, false)
	builder.HistoryUpTo = in.start
	err := view.ScanStats(builder, func(bytes int) error {
		if err := h.gc.ctx.Err(); err != nil {
			return err
		}
		return job.Pace(h.gc.ctx, bytes)
	})
	if err == nil {
		in.bytes.Store(builder.History)
	}
	return err
}

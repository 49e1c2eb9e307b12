package archive

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/backup/undecided"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

const (
	// outageAfter is how long a range must be unavailable before a backup leaves it out. An election, or the
	// restart of a node, takes less.
	outageAfter = 30 * time.Second
	// probeTimeout limits one round of requests to the ranges.
	probeTimeout = 5 * time.Second
	probePause   = time.Second
)

// QuorumLost reports whether this node cannot reach a majority of the voters of some range. It sends nothing
// to the ranges, so it is cheap, but only a hint: they may have a quorum among themselves.
func QuorumLost(ctx context.Context, o Options) bool {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	for _, span := range []ids.Span{ids.UserSpace, ids.LeaseSpan} {
		ds, err := o.Cluster.Locate(ctx, span)
		if err != nil {
			return false // without placement, no backup of any kind can be made
		}
		if slices.ContainsFunc(ds, func(d *ids.Descriptor) bool {
			return d.Voters() > 0 && 2*len(o.Nodes.Writers(d)) <= d.Voters()
		}) {
			return true
		}
	}
	return false
}

// probe finds out what cannot be read at the revision of the backup, and lists the leases of the ranges that
// respond. gaps is nil as soon as everything has responded, or no range lacks quorum.
//
// A part of a range with quorum is unreadable too, if it is locked by transactions that only a lost range can decide.
func (r *run) probe(ctx context.Context) (gaps *Gaps, leases []Lease, err error) {
	resolve := func(ctx context.Context, t task) error {
		_, err := r.o.Cluster.Resolved(ctx, t.desc, r.Revision)
		return err
	}
	var mu sync.Mutex
	list := func(ctx context.Context, t task) error {
		some, err := r.o.LeasesIn(ctx, t.span)
		if err == nil {
			mu.Lock()
			defer mu.Unlock()
			leases = append(leases, some...)
		}
		return err
	}
	keys, records := []ids.Span{ids.UserSpace}, []ids.Span{ids.LeaseSpan}
	for began := time.Now(); ; {
		if keys, err = r.askRanges(ctx, keys, resolve); err != nil {
			return nil, nil, err
		}
		if records, err = r.askRanges(ctx, records, list); err != nil {
			return nil, nil, err
		}
		if len(keys)+len(records) == 0 || !QuorumLost(ctx, *r.o) {
			return nil, nil, ctx.Err()
		}
		if time.Since(began) >= outageAfter {
			break
		}
		if !clock.Sleep(ctx, probePause) {
			return nil, nil, ctx.Err()
		}
	}
	gaps = &Gaps{Leases: len(records) > 0}
	for _, s := range keys {
		gaps.Keys = append(gaps.Keys, KeySpan(s))
	}
	for _, s := range records {
		gaps.LeaseGaps = append(gaps.LeaseGaps, LeaseGap{Records: KeySpan(s)})
	}
	return gaps, leases, nil
}

// askRanges calls ask for each range's part of sorted spans. It returns the parts that fail, with neighbours joined.
func (r *run) askRanges(
	ctx context.Context, spans []ids.Span, ask func(context.Context, task) error,
) (out []ids.Span, err error) {
	locating, cancel := context.WithTimeout(ctx, outageAfter)
	defer cancel()
	var all []task
	for _, s := range spans {
		ds, err := r.o.Cluster.Locate(locating, s) // in each round, because ranges split and merge
		if err != nil {
			return nil, err
		}
		for _, d := range ds {
			all = append(all, task{span: d.Span.Intersect(s), desc: d})
		}
	}
	// All ranges are asked at once, so that those that never respond take no time from the others.
	once, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	errs := make([]error, len(all))
	var wg sync.WaitGroup
	for i, t := range all {
		wg.Go(func() { errs[i] = tasks.Protect(func() error { return ask(once, t) }) })
	}
	wg.Wait()
	for i, t := range all {
		if locked, ok := errors.AsType[*undecided.Error](errs[i]); ok {
			t.span = t.span.Intersect(locked.Span)
		}
		switch n := len(out); {
		case errs[i] == nil, t.span.Empty():
		case n > 0 && bytes.Equal(out[n-1].End, t.span.Start):
			out[n-1].End = t.span.End
		default:
			out = append(out, t.span)
		}
	}
	return out, ctx.Err()
}

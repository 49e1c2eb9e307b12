package archive

import (
	"bytes"
	"context"
	"slices"
	"sync"
	"time"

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

// probe finds out what cannot be read at the revision of the backup, and reads the leases. The result is nil
// as soon as everything has responded, or no range lacks quorum.
//
// A range with quorum can be unreadable, too, if it has a lock of a transaction that only a lost range can decide.
func (r *run) probe(ctx context.Context) (gaps *Gaps, leases []Lease, err error) {
	pending, noLeases := []ids.Span{ids.UserSpace}, true
	for began := time.Now(); ; {
		if pending, err = r.unresolved(ctx, pending); err != nil {
			return nil, nil, err
		}
		if noLeases {
			once, cancel := context.WithTimeout(ctx, probeTimeout)
			leases, err = r.o.Leases(once)
			cancel()
			if noLeases = err != nil; noLeases {
				leases = nil
			}
		}
		if len(pending) == 0 && !noLeases || !QuorumLost(ctx, *r.o) {
			return nil, nil, ctx.Err()
		}
		if time.Since(began) >= outageAfter {
			break
		}
		if !clock.Sleep(ctx, probePause) {
			return nil, nil, ctx.Err()
		}
	}
	gaps = &Gaps{Leases: noLeases}
	for _, s := range pending {
		gaps.Keys = append(gaps.Keys, KeySpan{Start: s.Start, End: s.End})
	}
	return gaps, leases, nil
}

// unresolved returns the parts of sorted spans that are not final at the revision, with neighbours joined.
func (r *run) unresolved(ctx context.Context, spans []ids.Span) (out []ids.Span, err error) {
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
		wg.Go(func() {
			errs[i] = tasks.Protect(func() error {
				_, err := r.o.Cluster.Resolved(once, t.desc, r.Revision)
				return err
			})
		})
	}
	wg.Wait()
	for i, t := range all {
		switch n := len(out); {
		case errs[i] == nil:
		case n > 0 && bytes.Equal(out[n-1].End, t.span.Start):
			out[n-1].End = t.span.End
		default:
			out = append(out, t.span)
		}
	}
	return out, ctx.Err()
}

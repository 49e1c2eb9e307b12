package restore

import (
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/extsort"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// feed yields the versions that a node needs in key order, each key's newest version first.
type feed struct {
	// layout is nil if Options.Shares is not used. Range boundaries are then chosen while the versions are read.
	layout *layout
	space  int64 // peak disk space needed, in bytes
	each   func(fn func(v *Version, sum uint64) error) error
}

// spaceFactor is how much space a source without an index needs, for each byte of the history: once in sorted
// runs, and once in tables.
const spaceFactor = 2

// newFeed plans how to read the source. Before the first version, the feed declares the spans in which each lease may
// have keys, unless the nodes that store the lease records read all keys anyway.
func newFeed(opt *Options, h *Header, leases *leases, done *meter) (*feed, error) {
	if from, ok := opt.Source.(Indexed); ok {
		return indexedFeed(opt, from, leases, done), nil
	}
	if opt.Shares > 1 {
		return sampledFeed(opt, h, leases, done)
	}
	done.begin(StepRead, h.Bytes)
	return &feed{space: spaceFactor * h.Bytes, each: func(fn func(*Version, uint64) error) error {
		return sorted(opt, done, fn, func(add func(*Version, uint64) error) error {
			return readAll(opt, h, done, add)
		})
	}}, nil
}

// indexedFeed reads only the node's ranges, and needs no sorting.
func indexedFeed(opt *Options, from Indexed, leases *leases, done *meter) *feed {
	extents := from.Extents(opt.Splits)
	all := total(extents)
	f, spans, size := &feed{}, []ids.Span{ids.UserSpace}, all
	if opt.Shares > 1 {
		f.layout = newLayout(opt, extents)
		spans, size = f.layout.local(opt.Has)
		leases.declared = from.Attachments(func(id int64, span ids.Span) { leases.declare(id, f.layout.widen(span)) })
		if !leases.declared && opt.HasSystem {
			// The source cannot say which spans have keys of each lease, so this node, which stores the lease records,
			// has to read all keys. It still writes only those of its own ranges.
			spans, size.Read = []ids.Span{ids.UserSpace}, all.Read
		}
	}
	temp := ""
	if opt.Engine.FS == vfs.Default {
		temp = opt.Scratch
	}
	f.space = size.Space
	f.each = func(fn func(*Version, uint64) error) error {
		done.begin(StepCopy, size.Read)
		for _, span := range spans {
			err := from.Read(done.ctx, span, temp, func(v *Version) error {
				return errors.Join(fn(v, sum(v)), done.add(len(v.Key)+len(v.Value)))
			})
			if err != nil {
				return err
			}
		}
		return nil
	}
	return f
}

// sampledFeed reads the source twice: first to choose the ranges, and then to sort those of the node.
func sampledFeed(opt *Options, h *Header, leases *leases, done *meter) (*feed, error) {
	done.begin(StepRead, 2*h.Bytes)
	s, unseen := &sampler{limit: samplesMax}, uint64(0)
	err := readAll(opt, h, done, func(v *Version, sum uint64) error {
		unseen += sum
		s.add(v, sum)
		return nil
	})
	if err != nil {
		return nil, err
	}
	l := newLayout(opt, s.extents(opt.Splits))
	_, size := l.local(opt.Has)
	leases.declared = true
	local := func(add func(*Version, uint64) error) error {
		err := readAll(opt, h, done, func(v *Version, sum uint64) error {
			unseen -= sum
			i := l.find(v.Key)
			if v.Lease != 0 {
				leases.declare(v.Lease, l.span(i)) // the version may be an old one; a span without keys is harmless
			}
			if !opt.Has(l.shares[i]) {
				return nil
			}
			return add(v, sum)
		})
		if err == nil && unseen != 0 {
			err = errors.New("the source changed while it was read: import a copy that nothing writes to")
		}
		return err
	}
	return &feed{layout: l, space: size.Space, each: func(fn func(*Version, uint64) error) error {
		return sorted(opt, done, fn, local)
	}}, nil
}

// readAll calls fn for each version of the source, with its hash.
func readAll(opt *Options, h *Header, done *meter, fn func(*Version, uint64) error) error {
	return opt.Source.Versions(done.ctx, func(v *Version) error {
		if v.Mod > h.Revision {
			return fmt.Errorf("found a key at revision %d, beyond the last revision %d", v.Mod, h.Revision)
		}
		return errors.Join(fn(v, sum(v)), done.add(len(v.Key)+len(v.Value)))
	})
}

// sorted calls fn, in order, for the versions that read adds.
func sorted(
	opt *Options, done *meter, fn func(*Version, uint64) error, read func(add func(*Version, uint64) error) error,
) error {
	s := extsort.New(extsort.Config{FS: opt.Engine.FS, Dir: opt.Scratch, RunBytes: opt.RunBytes, Background: true})
	defer s.Close()
	pending, size := uint64(0), int64(0) // sum of the hashes of the versions in the sorter, and their bytes
	err := read(func(v *Version, sum uint64) error {
		pending += sum
		size += int64(len(v.Key) + len(v.Value))
		return addVersion(s, v)
	})
	if err != nil {
		return err
	}
	done.begin(StepWrite, size)
	err = eachVersion(s, func(v *Version) error {
		of := sum(v)
		pending -= of
		return errors.Join(fn(v, of), done.add(len(v.Key)+len(v.Value)))
	})
	if err == nil && pending != 0 {
		err = damagedError("the sorted runs")
	}
	return err
}

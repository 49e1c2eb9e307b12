package restore

import (
	"context"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// uniform returns a history of keys with one version each.
func uniform(keys, size int) *history {
	s := &history{h: Header{Revision: 1}}
	for i := range keys {
		r := ids.Revision(i + 2)
		s.add(fmt.Sprintf("%06d", i), storage.Version{Mod: r, Create: r, Version: 1, Value: make([]byte, size)})
	}
	return s
}

// TestSnapshotSpillsItsShare: a source without an index is read whole, but needs space only for the node's share.
func TestSnapshotSpillsItsShare(t *testing.T) {
	const shares, keys = 10, 2000
	rng, s := newRand(t), uniform(keys, 1000)
	allowed, restored := s.h.Bytes/shares*12/10, int64(0)
	for share := range shares {
		fs := vfs.NewMem()
		opt := options(fs, s.shuffled(rng))
		opt.Shares, opt.Has = shares, func(i int) bool { return i == share }
		opt.Engine.DiskFree = func() (uint64, uint64, error) { return uint64(spaceFactor * allowed), 1 << 40, nil }
		spilled := int64(0)
		opt.Progress = func(p Progress) {
			if p.Step != StepCheck {
				return
			}
			names, _ := fs.List(opt.Scratch)
			spilled = 0
			for _, name := range names {
				if info, err := fs.Stat(fs.PathJoin(opt.Scratch, name)); err == nil {
					spilled += info.Size()
				}
			}
		}
		restored += mustRun(t, opt).Keys
		if spilled == 0 || spilled > allowed {
			t.Errorf("share %d: %d of %d bytes were spilled", share, spilled, s.h.Bytes)
		}
	}
	if restored != keys {
		t.Errorf("the shares have %d keys, want %d", restored, keys)
	}
}

// TestSampleIgnoresOrder: nodes may read the versions in any order, and must choose the same ranges.
func TestSampleIgnoresOrder(t *testing.T) {
	rng := newRand(t)
	s := randomHistory(rng, 5000)
	extents := func() []Extent {
		sample := &sampler{limit: 1000}
		for _, v := range s.shuffled(rng).versions {
			sample.add(&v, sum(&v))
		}
		if sample.threshold == 0 || len(sample.samples) > sample.limit {
			t.Errorf("%d samples at threshold %d", len(sample.samples), sample.threshold)
		}
		return sample.extents(nil)
	}
	first := extents()
	if !reflect.DeepEqual(first, extents()) {
		t.Error("two orders give different samples")
	}
	if got, want := total(first).Bytes, s.h.Bytes+int64(headerSize*len(s.versions)); got < want*7/10 || got > want*13/10 {
		t.Errorf("%d bytes are estimated as %d", want, got)
	}
}

// shrinking loses a version after each reading.
type shrinking struct{ *history }

func (s shrinking) Versions(ctx context.Context, fn func(*Version) error) error {
	defer func() { s.versions = s.versions[1:] }()
	return s.history.Versions(ctx, fn)
}

func TestSourceChangesBetweenPasses(t *testing.T) {
	opt := options(vfs.NewMem(), shrinking{uniform(10, 10)})
	opt.Shares = 2
	if _, err := Run(t.Context(), opt); err == nil || !strings.Contains(err.Error(), "the source changed") {
		t.Error(err)
	}
}

package restore

import (
	"bytes"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// rangeBytesDefault is about the size of a range. Ranges are split above 256 MiB, so the new ones can
// grow.
//
// Once a range has five sixths of this size, it ends at the next boundary between two directories of keys. So most
// directories can be listed from one range. At seven sixths, a range ends at the next key.
const rangeBytesDefault = 48 << 20

// builder makes ranges of versions that come in order. It writes those of which the node has a replica.
type builder struct {
	opt    *Options
	load   *storage.Load
	floor  ids.Revision
	leases *leases
	layout *layout // nil: the builder cuts ranges by their size
	result *Result

	splits [][]byte // the required split keys that are not reached yet
	start  []byte   // addressed start key of the current range
	size   int      // bytes in the current range
	here   bool     // the node has a replica of the range
	counts *Result  // where the range is counted

	key     []byte // addressed key of the last version
	mod     ids.Revision
	hidden  bool   // all older versions of the key are hidden by the floor
	sum     uint64 // sum of the hashes of the versions written
	written int64  // bytes
}

func newBuilder(opt *Options, load *storage.Load, floor ids.Revision, leases *leases, l *layout) *builder {
	b := &builder{opt: opt, load: load, floor: floor, leases: leases, layout: l, result: &Result{}, splits: opt.Splits}
	if l != nil {
		b.splits, b.result.Shares = l.cuts(), l.shares
	}
	b.begin(ids.UserSpace.Start)
	return b
}

// begin begins the next range.
func (b *builder) begin(start []byte) {
	i := len(b.result.Cuts)
	if b.layout != nil {
		i = b.layout.shares[i]
	}
	b.start, b.size, b.here, b.counts = start, 0, b.opt.Has(i), b.result
	if b.here {
		b.result.Local++
	} else if b.layout != nil {
		b.counts = &Result{}
	}
}

// add adds the next version. sum is its hash.
func (b *builder) add(v *Version, sum uint64) error {
	if len(v.Key) == 0 {
		// `etcdutl snapshot restore --bump-revision` leaves such a version to raise the revision. It is no
		// key, and no client could delete it.
		return nil
	}
	first := len(b.key) == 0 || !bytes.Equal(ids.EtcdKey(b.key), v.Key)
	if first {
		if err := b.cut(v.Key); err != nil {
			return err
		}
		b.key = append(append(b.key[:0], ids.SpaceUser), v.Key...)
		b.hidden = false
	}
	v.Replaced = !first && v.Mod == b.mod
	b.mod = v.Mod
	if b.hidden {
		b.counts.Hidden++
		return nil
	}
	if v.Mod <= b.floor {
		b.hidden = true
		if v.Tombstone && v.Mod < b.floor {
			b.counts.Hidden++
			return nil
		}
	}
	b.counts.Versions++
	if first && !v.Tombstone {
		b.counts.Keys++
		if v.Lease != 0 {
			if err := b.attach(v.Lease); err != nil {
				return err
			}
		}
	}
	b.size += len(v.Key) + len(v.Value) + headerSize
	if !b.here {
		return nil
	}
	b.sum += sum
	b.written += int64(len(b.key) + len(v.Value))
	return b.load.AddVersion(b.key, &v.Version)
}

// cut ends the current range before the key next, if a split is required there or the range is large enough.
func (b *builder) cut(next []byte) error {
	for len(b.splits) > 0 && bytes.Compare(b.splits[0], next) <= 0 {
		if err := b.end(b.splits[0]); err != nil {
			return err
		}
		b.splits = b.splits[1:]
	}
	if b.layout != nil || b.size < b.opt.RangeBytes*5/6 {
		return nil
	}
	at, between := directory(ids.EtcdKey(b.key), next)
	if !between && b.size < b.opt.RangeBytes*7/6 {
		return nil
	}
	return b.end(at)
}

// directory returns the shortest prefix of next that ends with a slash and lies above last. If there is none,
// both keys are of one directory, and the result is next.
func directory(last, next []byte) (at []byte, between bool) {
	n := 0
	for n < len(last) && n < len(next) && last[n] == next[n] {
		n++
	}
	if i := bytes.IndexByte(next[n:], '/'); i >= 0 {
		return next[:n+i+1], true
	}
	return next, false
}

// end ends the range before a key, at which the next one begins.
func (b *builder) end(key []byte) error {
	at := ids.UserKey(key)
	if err := b.endLast(at); err != nil {
		return err
	}
	b.result.Cuts = append(b.result.Cuts, at[1:])
	b.begin(at)
	return nil
}

// endLast ends the range at a bound, and no other follows.
func (b *builder) endLast(bound []byte) error {
	return b.leases.endRange(b.load, ids.Span{Start: b.start, End: bound}, b.here)
}

// finish ends all ranges.
func (b *builder) finish() error {
	for _, s := range b.splits {
		if err := b.end(s); err != nil {
			return err
		}
	}
	if err := b.endLast(ids.UserSpace.End); err != nil {
		return err
	}
	b.result.Cuts, b.result.Leases = slices.Clip(b.result.Cuts), int64(len(b.leases.all))
	if !b.opt.HasSystem {
		return nil
	}
	return b.leases.write(b.load)
}

// attach enters the current key into the index of leases.
func (b *builder) attach(id int64) error {
	known, err := b.leases.attach(b.load, id, b.key, b.here)
	if !known {
		b.counts.Unleased++
	}
	return err
}

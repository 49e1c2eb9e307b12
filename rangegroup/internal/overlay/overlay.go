// Package overlay lets a range leader evaluate requests on top of writes that are not applied yet, so that a thousand
// clients that put one key do not wait for one another. It also limits how much an evaluation may scan.
package overlay

import (
	"bytes"
	"maps"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/leasestate"
	"github.com/pontoon-kv/pontoon/storage"
)

// Overlay holds the newest version of every key that a batch in the pipeline writes, until the batch is applied. Each
// write has the sequence number of its request, which counts the leader's mutations.
//
// Its revisions are provisional (see eval.PendingBase) until the sequencer has responded for the batch.
type Overlay struct {
	keys  map[string]*overlaid
	bytes int
	order keyOrder // is reset when a key is added or removed
}

// keyOrder serves the scans of an overlay whose keys do not change. Scans inside transactions are rare, so a pass over
// all keys is usually cheaper than keeping them sorted for every put. But one nested Txn can have thousands of scans.
type keyOrder struct {
	passes int
	sorted []string // all keys, once there have been passesMax passes
}

// passesMax is how many passes over the keys cost about as much as sorting them.
const passesMax = 16

type overlaid struct {
	version storage.Version
	seq     int64 // of the request that wrote it
	// incarnation is that of the version's lease. If it is 0, the engine's index of leases has it.
	incarnation uint64
}

// Set records a write of mutation seq.
func (o *Overlay) Set(w *eval.Write, seq int64) {
	if o.keys == nil {
		o.keys = make(map[string]*overlaid)
	}
	if e := o.keys[string(w.Key)]; e != nil {
		o.bytes += len(w.Version.Value) - len(e.version.Value)
		if w.Incarnation != 0 || w.Version.Lease != e.version.Lease {
			e.incarnation = w.Incarnation
		}
		e.version, e.seq = w.Version, seq
		return
	}
	o.order = keyOrder{}
	o.bytes += len(w.Version.Value) + len(w.Key)
	o.keys[string(w.Key)] = &overlaid{version: w.Version, seq: seq, incarnation: w.Incarnation}
}

// Renumber replaces the provisional revisions of what request seq wrote, unless a later request has overwritten
// it.
func (o *Overlay) Renumber(w *eval.Write, seq int64) {
	if e := o.keys[string(w.Key)]; e != nil && e.seq == seq {
		e.version.Mod, e.version.Create = w.Version.Mod, w.Version.Create
	}
}

// Drop removes what request seq wrote, because it is applied, unless a later request has overwritten it.
func (o *Overlay) Drop(w *eval.Write, seq int64) {
	if e := o.keys[string(w.Key)]; e != nil && e.seq == seq {
		o.bytes -= len(e.version.Value) + len(w.Key)
		delete(o.keys, string(w.Key))
		o.order = keyOrder{}
	}
	if len(o.keys) == 0 {
		o.keys, o.bytes = nil, 0 // maps never shrink by themselves
	}
}

// Len returns the number of keys.
func (o *Overlay) Len() int { return len(o.keys) }

// keysIn returns the keys of a span in order. The caller must not modify them.
func (o *Overlay) keysIn(span ids.Span) (keys []string) {
	if o.order.passes < passesMax {
		o.order.passes++
		for k := range o.keys {
			if span.Contains([]byte(k)) {
				keys = append(keys, k)
			}
		}
		slices.Sort(keys)
		return keys
	}
	if o.order.sorted == nil {
		o.order.sorted = slices.Sorted(maps.Keys(o.keys))
	}
	from, _ := slices.BinarySearch(o.order.sorted, string(span.Start))
	keys = o.order.sorted[from:]
	n, _ := slices.BinarySearch(keys, string(span.End))
	return keys[:n]
}

// Attachments returns the lease that each key has after its last write, at least for the keys in a span.
func (o *Overlay) Attachments(span ids.Span) leasestate.Pending {
	return func(yield func(string, leasestate.Name) bool) {
		if span.Single() {
			if e := o.keys[string(span.Start)]; e != nil {
				yield(string(span.Start), e.lease())
			}
			return
		}
		for key, e := range o.keys {
			if !yield(key, e.lease()) {
				return
			}
		}
	}
}

func (e *overlaid) lease() leasestate.Name {
	if e.version.Tombstone || e.version.Lease == 0 {
		return leasestate.Name{}
	}
	return leasestate.Name{ID: e.version.Lease, Incarnation: e.incarnation}
}

// Source is the applied state: a storage.View, or versions that were read from one in advance.
type Source interface {
	Latest(key []byte) (storage.Version, bool, error)
	LatestValue(key []byte) (storage.Version, bool, error)
	ScanMetered(
		span ids.Span, at ids.Revision, opt storage.ScanOptions, skipped func([]byte) bool, fn func([]byte, *storage.Version) bool,
	) error
}

// State is what evaluation sees: eval.State over the applied state and the overlay.
type State struct {
	view    Source
	overlay *Overlay
	// request is what the current request has scanned, and batch what all requests of the batch have.
	request, batch scanned
	lookups        int // of single keys, by the batch
}

// scanned measures the work of scans, during which the range's worker serves no other request.
type scanned struct{ keys, bytes int }

const (
	// batchScans is how many of the largest scans fill a batch.
	batchScans = 8
	// batchLookups is how many reads of single keys fill a batch: about 10 ms of work.
	batchLookups = 4096
)

// scanKeysMax is how many keys a request may scan on the worker: a few milliseconds of work. Beyond that, or
// beyond ResponseBytesMax, it runs as a cross-range transaction, whose coordinator locks the keys and reads them
// off the worker.
var scanKeysMax = threshold.New("overlay.scanKeysMax", 10_000, 6)

// ResponseBytesMax is the largest response that fits into a message to another node.
const ResponseBytesMax = transport.MaxPayload - 1<<10

// Over returns the state of a batch's evaluation: the overlay on top of the applied state.
func (o *Overlay) Over(view Source) *State { return &State{view: view, overlay: o} }

// NextRequest gives the next request of the batch its own scan budget.
func (s *State) NextRequest() { s.request = scanned{} }

// BatchFull reports whether the batch has used up its read budget.
func (s *State) BatchFull() bool { return s.batch.exceeds(batchScans) || s.lookups >= batchLookups }

// ExceedsScan reports whether so many keys or bytes are more than one request may scan.
func ExceedsScan(keys, bytes int) bool { return scanned{keys, bytes}.exceeds(1) }

// exceeds reports whether the work is more than that of the n largest scans.
func (s scanned) exceeds(n int) bool {
	return s.keys > n*scanKeysMax.Get() || s.bytes > n*ResponseBytesMax
}

// Charge adds work to the current request, and reports whether it may continue.
func (s *State) Charge(keys, bytes int) bool {
	s.request = scanned{s.request.keys + keys, s.request.bytes + bytes}
	s.batch = scanned{s.batch.keys + keys, s.batch.bytes + bytes}
	return !s.request.exceeds(1)
}

// metered wraps the callback of a scan, so that the scan stops when the request has used up its budget.
func (s *State) metered(fn func([]byte, *storage.Version) bool) func([]byte, *storage.Version) bool {
	return func(key []byte, v *storage.Version) bool { return s.Charge(1, len(key)+len(v.Value)) && fn(key, v) }
}

// scanOptions are the arguments of storage.View.ScanMetered.
type scanOptions struct {
	storage.ScanOptions
	skipped func(key []byte) (more bool)
}

// options returns the options of a scan. A metered scan is also charged for the tombstones that it skips.
func (s *State) options(withValue, metered bool) scanOptions {
	opt := scanOptions{WithoutValue: !withValue}
	if metered {
		opt.skipped = func([]byte) bool { return s.Charge(1, 0) }
	}
	return opt
}

// scanError returns eval.ErrManyWrites if a scan has stopped because of the request's budget, and otherwise err.
func (s *State) scanError(err error) error {
	if err == nil && s.request.exceeds(1) {
		return eval.ErrManyWrites
	}
	return err
}

var _ eval.State = (*State)(nil)

// Latest implements eval.State.
func (s *State) Latest(key []byte, withValue bool) (storage.Version, bool, error) {
	if e := s.overlay.keys[string(key)]; e != nil {
		return e.version, true, nil
	}
	s.lookups++
	if withValue {
		return s.view.LatestValue(key)
	}
	return s.view.Latest(key)
}

// Scan implements eval.State.
func (s *State) Scan(span ids.Span, withValue bool, fn func(key []byte, v *storage.Version) bool) error {
	return s.scanError(s.scan(span, s.options(withValue, true), s.metered(fn)))
}

// scan is Scan with the caller's limits. If opt.skipped ends it, the keys that fn has seen are incomplete.
func (s *State) scan(span ids.Span, opt scanOptions, fn func(key []byte, v *storage.Version) bool) error {
	pending := s.overlay.keysIn(span)
	emit := func(k string) bool {
		e := s.overlay.keys[k]
		return e.version.Tombstone || fn([]byte(k), &e.version)
	}
	more := true
	err := s.view.ScanMetered(span, eval.PendingBase-1, opt.ScanOptions, opt.skipped,
		func(key []byte, v *storage.Version) bool {
			for more && len(pending) > 0 && pending[0] < string(key) {
				more = emit(pending[0])
				pending = pending[1:]
			}
			switch {
			case !more:
			case len(pending) > 0 && bytes.Equal([]byte(pending[0]), key):
				more = emit(pending[0])
				pending = pending[1:]
			default:
				more = fn(key, v)
			}
			return more
		})
	for err == nil && more && len(pending) > 0 {
		more = emit(pending[0])
		pending = pending[1:]
	}
	return err
}

// ScanAt implements eval.State.
func (s *State) ScanAt(
	span ids.Span, at ids.Revision, withValue bool, fn func(key []byte, v *storage.Version) bool,
) error {
	opt := s.options(withValue, true)
	return s.scanError(s.view.ScanMetered(span, at, opt.ScanOptions, opt.skipped, s.metered(fn)))
}

// ScanKeys is ScanAt, or Scan at revision 0, for counts. It loads no separated value, and leaves the versions undefined.
func (s *State) ScanKeys(span ids.Span, at ids.Revision, fn func(key []byte, _ *storage.Version) bool) error {
	opt := s.options(false, true)
	opt.KeysOnly = true
	each := func(key []byte, v *storage.Version) bool { return s.Charge(1, len(key)) && fn(key, v) }
	if at == 0 {
		return s.scanError(s.scan(span, opt, each))
	}
	return s.scanError(s.view.ScanMetered(span, at, opt.ScanOptions, opt.skipped, each))
}

// See is Scan for callers that retain the keys and versions. If metered is set, skipped tombstones count against the
// request's budget; the caller charges for the keys that it gets.
func (s *State) See(
	span ids.Span, withValue, metered bool, fn func(key []byte, v *storage.Version) bool,
) error {
	if span.Single() {
		v, ok, err := s.Latest(span.Start, withValue)
		if ok && !v.Tombstone {
			if !withValue {
				v.Value = nil
			}
			fn(span.Start, &v)
		}
		return err
	}
	err := s.scan(span, s.options(withValue, metered), func(key []byte, v *storage.Version) bool {
		own := *v
		own.Value = nil
		if withValue {
			own.Value = bytes.Clone(v.Value)
		}
		return fn(bytes.Clone(key), &own)
	})
	return s.scanError(err)
}

// Count counts the live keys of a span without copying any. If it is metered, it fails like Scan.
func (s *State) Count(span ids.Span, metered bool) (n int64, err error) {
	opt := s.options(false, metered)
	opt.KeysOnly = true
	err = s.scan(span, opt, func([]byte, *storage.Version) bool {
		n++
		return !metered || s.Charge(1, 0)
	})
	return n, s.scanError(err)
}

// Head returns the longest prefix of a span that has at most n applied keys, live or deleted, with their number and
// total length. Only its last key may exceed maxBytes. Both limits must be positive.
func (s *State) Head(span ids.Span, n int64, maxBytes int) (head ids.Span, keys int64, size int, err error) {
	head = span
	step := func(key []byte) bool {
		if (keys >= n || size >= maxBytes) && bytes.Compare(key, span.Start) > 0 {
			head.End = bytes.Clone(key)
			return false
		}
		keys, size = keys+1, size+len(key)
		return true
	}
	err = s.view.ScanMetered(span, eval.PendingBase-1, storage.ScanOptions{KeysOnly: true}, step,
		func(key []byte, _ *storage.Version) bool { return step(key) })
	return head, keys, size, err
}

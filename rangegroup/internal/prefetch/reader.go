package prefetch

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/invariants"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/storage"
)

// ErrCold ends an evaluation that would wait for the disk. The request is evaluated again after a Fetch.
var ErrCold = errors.New("prefetch: the keys have to be read off the worker")

// Reader is the applied state as the evaluation of one request sees it. It implements overlay.Source.
type Reader struct {
	View *storage.View
	Set  *Set // nil: nothing was fetched
	Disk Disk // nil: the request reads View even if that is cold

	Missed bool // a read has returned ErrCold
}

// miss reports whether a read that was not fetched has to fail with ErrCold. A complete set never does, so a request
// is fetched at most twice.
func (r *Reader) miss() bool {
	r.Missed = r.Missed || r.Disk != nil && (r.Set == nil || !r.Set.complete) && r.Disk.Cold()
	return r.Missed
}

// Latest is storage.View.Latest.
func (r *Reader) Latest(key []byte) (storage.Version, bool, error) {
	return r.latest(key, needVersions)
}

// LatestValue is storage.View.LatestValue, but the value must not be modified.
func (r *Reader) LatestValue(key []byte) (storage.Version, bool, error) {
	return r.latest(key, needValues)
}

func (r *Reader) latest(key []byte, n need) (v storage.Version, found bool, err error) {
	switch p := r.Set.point(key, n); {
	case p == nil && r.miss():
		return v, false, ErrCold
	case p == nil, n == needValues && p.valueErr == eval.ErrManyWrites: // a value that did not fit was at least read into the cache
		return readLatest(r.View, key, n)
	case p.tracked.written != nil:
		v, found = *p.tracked.written, true
	case p.err != nil, n == needValues && p.valueErr != nil:
		return v, false, cmp.Or(p.err, p.valueErr)
	default:
		v, found = p.version, p.found
	}
	if n != needValues {
		v.Value = nil
	}
	if invariants.Enabled {
		invariants.Must(checkPoint(r.View, key, n, &v, found))
	}
	return v, found, nil
}

// ScanMetered is storage.View.ScanMetered, for forward scans.
func (r *Reader) ScanMetered(
	span ids.Span, at ids.Revision, opt storage.ScanOptions, skipped func([]byte) bool, fn func([]byte, *storage.Version) bool,
) error {
	n := needOf(!opt.WithoutValue)
	if opt.KeysOnly {
		n = needKeys
	}
	sc := r.Set.scan(span, at, n)
	if sc == nil {
		return r.scanWhileWarm(span, at, opt, skipped, fn)
	}
	switch err := cmp.Or(sc.err, sc.laterErr); {
	case err == eval.ErrManyWrites && skipped == nil: // the caller has no other way to read that much
		return r.View.ScanMetered(span, at, opt, nil, fn)
	case err != nil:
		return err
	}
	records := sc.current(span)
	if invariants.Enabled && at == latest { // the view may have lost older history
		invariants.Must(checkScan(r.View, span, opt, n, records))
	}
	var v storage.Version
	for _, rec := range records {
		if v = *rec.version; n != needValues {
			v.Value = nil
		}
		if !fn(rec.key, &v) {
			break
		}
	}
	return nil
}

// scanWhileWarm scans the view, and gives up as soon as the disk turns out to be cold.
func (r *Reader) scanWhileWarm(
	span ids.Span, at ids.Revision, opt storage.ScanOptions, skipped func([]byte) bool, fn func([]byte, *storage.Version) bool,
) (err error) {
	if !span.Empty() && !r.miss() {
		err = r.View.ScanMetered(span, at, opt,
			func(key []byte) bool { return !r.miss() && (skipped == nil || skipped(key)) },
			func(key []byte, v *storage.Version) bool { return !r.miss() && fn(key, v) })
	}
	if r.Missed {
		return ErrCold
	}
	return err
}

// current returns the live keys in a part of the scan, with the changes that were applied since.
func (sc *scan) current(span ids.Span) []record {
	live := sc.records
	if len(sc.deleted)+len(sc.later) > 0 {
		if sc.merged == nil {
			sc.merged = sc.merge()
		}
		live = sc.merged
	}
	compare := func(rec record, key []byte) int { return bytes.Compare(rec.key, key) }
	from, _ := slices.BinarySearchFunc(live, span.Start, compare)
	n, _ := slices.BinarySearchFunc(live[from:], span.End, compare)
	return live[from : from+n]
}

// merge returns the records with the changes that were applied since, in key order. The result is not nil.
func (sc *scan) merge() []record {
	live := make([]record, 0, len(sc.records))
	for _, rec := range sc.records {
		deleted := slices.ContainsFunc(sc.deleted, func(d ids.Span) bool { return d.Contains(rec.key) })
		if !deleted && sc.later[string(rec.key)] == nil {
			live = append(live, rec)
		}
	}
	for key, v := range sc.later {
		if !v.Tombstone {
			live = append(live, record{[]byte(key), v})
		}
	}
	slices.SortFunc(live, func(a, b record) int { return bytes.Compare(a.key, b.key) })
	return live
}

// checkPoint compares a carried version with the engine's. A tombstone equals no version, because it may be collected.
func checkPoint(view *storage.View, key []byte, n need, v *storage.Version, found bool) error {
	stored, ok, err := readLatest(view, key, n)
	if live := ok && !stored.Tombstone; err == nil && (live != (found && !v.Tombstone) || live && !same(v, &stored, n)) {
		return fmt.Errorf("%s is carried at revision %d, but differs from the stored revision %d", ids.KeyString(key), v.Mod, stored.Mod)
	}
	return nil
}

// checkScan compares carried keys with the engine's.
func checkScan(view *storage.View, span ids.Span, opt storage.ScanOptions, n need, carried []record) error {
	equal := true
	err := view.Scan(span, latest, opt, func(key []byte, v *storage.Version) bool {
		if equal = len(carried) > 0 && bytes.Equal(carried[0].key, key) && same(carried[0].version, v, n); equal {
			carried = carried[1:]
		}
		return equal
	})
	if err == nil && (!equal || len(carried) > 0) {
		return fmt.Errorf("the carried keys of %v differ from the stored ones", span)
	}
	return nil
}

func same(a, b *storage.Version, n need) bool {
	return n == needKeys || a.Mod == b.Mod && a.Create == b.Create && a.Version == b.Version && a.Lease == b.Lease &&
		(n != needValues || bytes.Equal(a.Value, b.Value))
}

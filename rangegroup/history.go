package rangegroup

import (
	"bytes"
	"cmp"
	"context"
	"fmt"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// Past names a part of a range's history: the versions in (From, To] of the keys in Span, and with Base also
// the last version of each key at or below From. The replica that is read must have applied Index, and all
// changes that led to Generation. Without the latter, it may own more keys than the range does now, and lack
// what other ranges have written there since.
type Past struct {
	Range      ids.RangeID
	Generation ids.Generation
	Index      uint64
	Span       ids.Span
	From, To   ids.Revision
	Base       bool
}

// historyView pins the state of a local replica that fits p, and checks that it has all versions above
// p.From. Everything that is applied before the pin is in the view. A span or history that is still there
// after the pin was there at the pin, because both only get worse.
func (h *Host) historyView(ctx context.Context, p *Past) (*storage.View, error) {
	r := h.replica(p.Range)
	if r == nil {
		return nil, &ids.WrongRangeError{Range: p.Range}
	}
	if err := r.waits.wait(ctx, p.Index); err != nil {
		return nil, err
	}
	applied := r.shared.Load().desc.Generation
	view := h.engine.View()
	s := r.shared.Load()
	switch {
	case s.gone || s.desc.Generation >= p.Generation && !s.desc.Span.Covers(p.Span):
		view.Close()
		return nil, r.wrongRangeShared()
	case applied < p.Generation:
		view.Close()
		return nil, &ids.UnavailableError{Range: r.id, Reason: fmt.Sprintf("generation %d is not applied yet", p.Generation)}
	case s.replaced:
		view.Close()
		return nil, r.replacing()
	case r.quarantined.Load():
		view.Close()
		return nil, r.errQuarantined()
	// Below the floor, only the last version of each key is kept. If it is a tombstone, it is kept only at
	// the floor itself.
	case p.Base && p.From < s.gcFloor, p.From+1 < s.gcFloor:
		view.Close()
		return nil, &CompactedError{Range: r.id, Floor: s.gcFloor}
	}
	return view, nil
}

// Versions calls fn for every version that p asks for, until fn returns false. Keys come in order, and the
// versions of each key newest first. fn may keep the event. Errors: ids.WrongRangeError, ids.UnavailableError
// if the replica is behind, CompactedError, ctx's, the engine's.
func (h *Host) Versions(ctx context.Context, p Past, fn func(*Event) bool) error {
	view, err := h.historyView(ctx, &p)
	if err != nil {
		return err
	}
	defer view.Close()
	read := view.Versions
	if p.Base {
		read = view.History
	}
	var last []byte // keys with many versions share their bytes
	var gaveUp error
	err = read(p.Span, p.From, p.To, func(key []byte, v *storage.Version) bool {
		if gaveUp = ctx.Err(); gaveUp != nil && !v.Replaced { // readers go on between two revisions
			return false
		}
		if last == nil || !bytes.Equal(last, key) {
			last = bytes.Clone(key)
		}
		return fn(&Event{
			Key: last, Rev: v.Mod, Op: v.Op, Create: v.Create, Version: v.Version, Lease: v.Lease,
			Tombstone: v.Tombstone, Replaced: v.Replaced, Value: bytes.Clone(v.Value),
		})
	})
	return cmp.Or(err, gaveUp)
}

// Previous returns the newest version of a key below rev, the revision of another version of the key. It
// returns nil if there is none, or if it is a tombstone. If the replica has not applied the version of rev,
// the error is an ids.UnavailableError. Otherwise the errors are those of Versions.
func (h *Host) Previous(ctx context.Context, id ids.RangeID, key []byte, rev ids.Revision) (*Event, error) {
	span := ids.Span{Start: key, End: ids.Next(key)}
	view, err := h.historyView(ctx, &Past{Range: id, Span: span, From: rev - 1})
	if err != nil {
		return nil, err
	}
	defer view.Close()
	if r := h.replica(id); r != nil && rev-1 < r.shared.Load().gcFloor {
		return nil, &CompactedError{Range: id, Floor: r.shared.Load().gcFloor}
	}
	there, err := view.Has(key, rev)
	if err != nil {
		return nil, err
	}
	if !there {
		return nil, &ids.UnavailableError{Range: id, Reason: fmt.Sprintf("revision %d is not applied yet", rev)}
	}
	v, found, err := view.Get(key, rev-1, storage.ScanOptions{})
	if err != nil || !found {
		return nil, err
	}
	return &Event{Key: key, Rev: v.Mod, Op: v.Op, Create: v.Create, Version: v.Version, Lease: v.Lease, Value: v.Value}, nil
}

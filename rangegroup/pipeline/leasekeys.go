package pipeline

import (
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/leasestate"
	"github.com/pontoon-kv/pontoon/storage"
)

// A lease can have millions of keys, so no step handles more than a page of them. Its locks do not list them
// either: a span lock is narrowed to the keys of the lease, and other requests in that span continue.

const (
	// A revocation within these limits locks the keys one by one, and deletes them in one entry. That has each key
	// twice: for the tombstone, and for the index.
	leaseKeysDefault = 1024
	leaseBytesMax    = writesMax / 2
	// leasePieceBytes limits the keys that each entry of a larger revocation deletes.
	leasePieceBytes = 256 << 10
	// The limits of a page of a list.
	leasePageKeys  = 16384
	leasePageBytes = 2 << 20
)

// leaseKeys are the keys of one lease in a range, as evaluation sees them.
type leaseKeys struct {
	pl   *Pipeline
	name leasestate.Name
}

func keysOf(pl *Pipeline, id int64, incarnation uint64) *leaseKeys {
	return &leaseKeys{pl, leasestate.Name{ID: id, Incarnation: incarnation}}
}

// revokedKeys returns the keys that the span lock of a revocation is narrowed to. It returns nil for other
// transactions, whose name is nil.
func revokedKeys(pl *Pipeline, name *pontoonpb.LeaseName) *leaseKeys {
	if name == nil {
		return nil
	}
	return keysOf(pl, name.Id, name.Incarnation)
}

// in returns the keys in a span.
func (k *leaseKeys) in(span ids.Span) leasestate.Keys {
	return k.pl.leaseTable().keys.Keys(k.name, span, k.pending(span))
}

// pending returns the attachments in the overlay, at least those in a span.
func (k *leaseKeys) pending(span ids.Span) leasestate.Pending {
	return func(yield func(string, leasestate.Name) bool) {
		if span.Single() {
			if e := k.pl.overlay.keys[string(span.Start)]; e != nil {
				yield(string(span.Start), e.lease())
			}
			return
		}
		for key, e := range k.pl.overlay.keys {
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

// narrowed reports whether a lock of the party covers only the keys of a lease. An exclusive one does only after
// an upgrade is finished: a leader of an earlier release could not complete the revocation if the span had newer
// versions.
func (p *party) narrowed(l lock) bool {
	if p.only == nil || l.span.Single() {
		return false
	}
	policy, ok := p.only.pl.deps.Leases.(leasePolicy)
	return !l.exclusive || ok && policy.NarrowLocks()
}

// reaches reports whether a lock of the party covers a key of a span that it overlaps. A deleted key is covered until
// its tombstone is applied. No key can be added, because the party also has the exclusive lock of the lease.
func (p *party) reaches(l lock, span ids.Span) bool {
	if !p.narrowed(l) {
		return true
	}
	k, both := p.only, l.span.Intersect(span)
	return k.pl.leaseTable().keys.Overlaps(k.name, both, k.pending(both))
}

// collides reports whether a lock of the party and an overlapping lock of another have a key in common. Different
// leases have none, and parties of the same lease conflict on its lock.
func (p *party) collides(l lock, o *indexed) bool {
	return !(p.narrowed(l) && o.of.narrowed(o.lock)) && p.reaches(l, o.span) && o.of.reaches(o.lock, l.span)
}

// deleteLeaseKeys evaluates the next part of a revocation that takes several entries. The entry names the keys, so
// that replicas need not search the span for them.
func deleteLeaseKeys(pl *Pipeline, it *item, h *preparedTxn) {
	left := h.spanDeletion.left[0]
	keys, more := keysOf(pl, left.Lease, left.Incarnation).in(left.Span).Page(int(pl.deps.DeletionPiece), leasePieceBytes)
	it.result.Writes = make([]eval.Write, len(keys))
	for i, key := range keys {
		tombstone := storage.Version{Mod: left.At, Tombstone: true, Op: left.Op + uint32(i)}
		it.result.Writes[i] = eval.Write{Key: key, PrevLease: left.Lease, Version: tombstone}
	}
	it.step = &step{entry: true, named: &storage.SpanDeleted{Keys: int64(len(keys))}}
	if more {
		it.step.spanDeletions, it.step.named.Next = h, ids.Next(keys[len(keys)-1])
		return
	}
	it.step.reply, it.step.ends, it.step.drops = &pontoonpb.ResolveReply{}, h, pl.revokesHere(h)
}

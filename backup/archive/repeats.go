package archive

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/pontoon-kv/pontoon/backup/internal/order"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
)

// Releases up to 0.7.0 could repeat versions in a piece. If the local replica failed in the middle of a read, they
// started that read again on another replica:
//
//	a b c d  b c  b c d e f
//	         └─┴──┴─┴─┘ repeats
//
// A piece takes several reads if its range splits or a replica fails, so it can jump back to any earlier version, and
// more than once. It never skips forward, and repeats never cross from one file to another.
//
// The first copy of a version can be hundreds of megabytes back. So a reader that meets a repeat opens the file a
// second time, and compares the two copies as it goes.

var errRepeatsDiffer = errors.New("the file repeats versions, and the copies differ")

// pieceReader reads a piece, checks its versions, and returns each of them once.
type pieceReader struct {
	a     *Archive
	ctx   context.Context
	piece *Piece
	in    *pieceFile
	order order.Checker

	previous *kvevent.Event // the last version in the file so far, which may be a repeat
	furthest *kvevent.Event // the last version that was returned
	repeats  int64

	originals *pieceFile     // the second pass over the file; nil until there is a repeat
	original  *kvevent.Event // the last version of that pass, not counting repeats
}

// readPiece opens a piece of the backup at a revision. The reader must be closed.
func (a *Archive) readPiece(ctx context.Context, p *Piece, revision ids.Revision) (*pieceReader, error) {
	in, err := a.openPiece(ctx, p.file())
	if err != nil {
		return nil, err
	}
	return &pieceReader{
		a: a, ctx: ctx, piece: p, in: in,
		order: order.Checker{Span: p.span(), From: p.From, To: revision},
	}, nil
}

// next returns the next version. After the last one it verifies the file's checksum, and returns nil.
func (r *pieceReader) next() (*kvevent.Event, error) {
	for {
		ev, err := r.in.next()
		if err != nil {
			return nil, err
		}
		if ev != nil && r.order.Passed(ev) {
			if err := r.compareRepeat(ev); err != nil {
				return nil, err
			}
			continue
		}
		if r.previous != nil && order.Compare(r.previous, r.furthest) < 0 {
			return nil, r.differs(r.furthest) // the second replica lacked it
		}
		if ev == nil {
			return nil, r.in.verify()
		}
		if err := r.order.Add(ev); err != nil {
			return nil, r.damaged(err)
		}
		r.previous = ev
		r.furthest = ev
		return ev, nil
	}
}

// compareRepeat returns an error unless a version equals its first copy.
func (r *pieceReader) compareRepeat(ev *kvevent.Event) error {
	var err error
	if jumpsBack := order.Compare(ev, r.previous) <= 0; jumpsBack {
		err = r.seekOriginal(ev)
	} else {
		err = r.nextOriginal()
	}
	if err != nil {
		return err
	}
	if !sameVersion(ev, r.original) {
		return r.differs(ev)
	}
	r.previous = ev
	r.repeats++
	return nil
}

// seekOriginal moves the second pass to the first version that is not before ev.
func (r *pieceReader) seekOriginal(ev *kvevent.Event) error {
	if r.originals == nil || order.Compare(r.original, ev) > 0 {
		again, err := r.a.openPiece(r.ctx, r.piece.file())
		if err != nil {
			return err
		}
		if r.originals != nil {
			r.originals.close()
		}
		r.originals = again
		r.original = nil
	}
	for r.original == nil || order.Compare(r.original, ev) < 0 {
		if err := r.nextOriginal(); err != nil {
			return err
		}
	}
	return nil
}

// nextOriginal advances the second pass by one version that is not a repeat.
func (r *pieceReader) nextOriginal() error {
	for {
		ev, err := r.originals.next()
		switch {
		case err != nil:
			return err
		case ev == nil: // the first pass has seen more
			return r.damaged(errors.New("the file changed while it was read"))
		case r.original == nil || order.Compare(ev, r.original) > 0:
			r.original = ev
			return nil
		}
	}
}

func sameVersion(a, b *kvevent.Event) bool {
	if order.Compare(a, b) != 0 || a.Tombstone != b.Tombstone || !bytes.Equal(a.Value, b.Value) {
		return false
	}
	return a.Create == b.Create && a.Version == b.Version && a.Lease == b.Lease
}

func (r *pieceReader) differs(ev *kvevent.Event) error {
	remedy := "restore from another chain (see pontoon backup list)"
	if r.piece.From > 0 {
		remedy = fmt.Sprintf("the last backup that does not need it is that of revision %d", r.piece.From)
	}
	return r.damaged(fmt.Errorf("%w at revision %d: %s", errRepeatsDiffer, ev.Rev, remedy))
}

// damaged returns the error for invalid content. The checksum comes last in a read, but a mismatch is the better
// explanation.
func (r *pieceReader) damaged(cause error) error {
	return cmp.Or[error](r.in.verify(), &DamagedError{Object: r.piece.Name, Cause: cause})
}

func (r *pieceReader) close() {
	r.in.close()
	if r.originals != nil {
		r.originals.close()
	}
}

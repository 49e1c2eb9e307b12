package archive

import (
	"bytes"
	"container/heap"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"filippo.io/age"
	"github.com/pontoon-kv/pontoon/backup/internal/order"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
)

// mergeMax is how many backups are read at once. Each takes about 4 MiB and a connection. If a revision needs
// more, some are merged into a temporary file first.
const mergeMax = 24

// stream yields events in key order, each key's newest version first.
type stream interface {
	// next returns the next event, or nil after the last one.
	next() (*kvevent.Event, error)
	close()
}

// layerStream reads one backup's parts of a point, piece after piece.
type layerStream struct {
	a     *Archive
	ctx   context.Context
	parts layer
	to    ids.Revision

	piece *pieceReader // nil: the next part is to be opened
}

func (s *layerStream) next() (*kvevent.Event, error) {
	for {
		if s.piece == nil {
			for len(s.parts) > 0 && s.parts[0].piece.Name == "" {
				s.parts = s.parts[1:]
			}
			if len(s.parts) == 0 {
				return nil, nil
			}
			var err error
			if s.piece, err = s.a.readPiece(s.ctx, &s.parts[0].piece, s.parts[0].revision); err != nil {
				return nil, err
			}
		}
		ev, err := s.nextOfPart(&s.parts[0])
		if ev != nil || err != nil {
			return ev, err
		}
		s.close()
		s.parts = s.parts[1:]
	}
}

// nextOfPart returns the next event of the open piece that is wanted, or nil once the whole piece is verified.
func (s *layerStream) nextOfPart(p *part) (*kvevent.Event, error) {
	for {
		ev, err := s.piece.next()
		switch {
		case ev == nil || err != nil:
			return nil, err
		case p.piece.OrderChecked && bytes.Compare(ev.Key, p.span.End) >= 0:
			// The rest is read only for the checksum. In an unchecked piece, it may return to the span.
			return nil, s.piece.in.verify()
		case ev.Rev <= s.to && p.span.Contains(ev.Key):
			return ev, nil
		}
	}
}

// pieceFile reads the events of a piece as they are stored.
type pieceFile struct {
	file    file
	object  *object
	decoder *decoder
}

func (a *Archive) openPiece(ctx context.Context, f file) (*pieceFile, error) {
	identities, err := a.identitiesFor(f.name)
	if err != nil {
		return nil, err
	}
	o := a.open(ctx, f.name)
	d, err := newDecoder(o, identities)
	if err != nil {
		defer func() { _ = o.Close() }()
		return nil, o.explain(f, err)
	}
	return &pieceFile{file: f, object: o, decoder: d}, nil
}

func (p *pieceFile) next() (*kvevent.Event, error) {
	ev, err := p.decoder.next()
	return ev, p.object.explain(p.file, err)
}

// verify reads the rest of the file without decoding it, and compares the checksum.
func (p *pieceFile) verify() error { return p.object.verify(p.file) }

func (p *pieceFile) close() {
	p.decoder.close()
	_ = p.object.Close()
}

// identitiesFor returns what decrypts an object; nothing if it is not encrypted.
func (a *Archive) identitiesFor(name string) ([]age.Identity, error) {
	if !encrypted(name) {
		return nil, nil
	}
	if len(a.identities) == 0 {
		return nil, ErrEncrypted
	}
	return a.identities, nil
}

// canDecrypt reports whether the identities may open a backup. Legacy manifests name no recipients.
func (a *Archive) canDecrypt(m *Manifest) bool {
	return !m.encrypted() || slices.ContainsFunc(a.identities, func(id age.Identity) bool {
		switch id := id.(type) {
		case *age.X25519Identity:
			return m.legacy() || slices.Contains(m.Recipients, id.Recipient().String())
		case *age.HybridIdentity:
			return m.legacy() || slices.Contains(m.Recipients, id.Recipient().String())
		}
		return true
	})
}

// ErrEncrypted says that an identity is missing.
var ErrEncrypted = errors.New(
	"the backups are encrypted: pass your age identity with --identity FILE")

var errOtherRecipients = errors.New("not encrypted for any of the given identities")

func otherRecipients(name string) error {
	return fmt.Errorf("%s is %w: `pontoon backup list -o json` shows the recipients of each backup", name, errOtherRecipients)
}

// explain classifies an error from reading a file's content, to tell a corrupt file from one that is merely
// inaccessible.
func (o *object) explain(f file, err error) error {
	var damaged *DamagedError
	var other *age.NoIdentityMatchError
	switch {
	case err == nil:
		return nil
	case errors.As(err, &other):
		if err := o.verify(f); err != nil { // a corrupt header matches no identity either
			return err
		}
		return otherRecipients(o.name)
	case o.ctx.Err() != nil || errors.As(err, &damaged) || o.failed > 0:
		return err
	}
	return &DamagedError{Object: o.name, Cause: err}
}

func (s *layerStream) close() {
	if s.piece != nil {
		s.piece.close()
		s.piece = nil
	}
}

// merged merges streams.
type merged struct {
	heads []head // a heap
	err   error
}

type head struct {
	ev   *kvevent.Event
	from stream
}

// merge takes over the streams, and closes them when it is closed.
func merge(streams []stream) *merged {
	m := &merged{}
	for _, s := range streams {
		m.push(s)
	}
	return m
}

func (m *merged) push(s stream) {
	ev, err := s.next()
	if err != nil {
		m.err = err
	}
	if ev == nil || err != nil {
		s.close()
		return
	}
	heap.Push((*headHeap)(&m.heads), head{ev, s})
}

func (m *merged) next() (*kvevent.Event, error) {
	if m.err != nil || len(m.heads) == 0 {
		return nil, m.err
	}
	h := heap.Pop((*headHeap)(&m.heads)).(head)
	m.push(h.from) // a read error is returned by the next call
	return h.ev, nil
}

func (m *merged) close() {
	for _, h := range m.heads {
		h.from.close()
	}
	m.heads = nil
}

type headHeap []head

var _ heap.Interface = (*headHeap)(nil)

func (h headHeap) Len() int           { return len(h) }
func (h headHeap) Less(i, j int) bool { return order.Compare(h[i].ev, h[j].ev) < 0 }
func (h headHeap) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }

// Push implements heap.Interface.
func (h *headHeap) Push(x any) { *h = append(*h, x.(head)) }

// Pop implements heap.Interface.
func (h *headHeap) Pop() any {
	old := *h
	x := old[len(old)-1]
	*h = old[:len(old)-1]
	return x
}

// spilled is a stream that was written to a temporary file. The file is already unlinked, so nothing is left of it when
// the process ends.
type spilled struct {
	f *os.File
	d *decoder
}

// spill writes a stream to a temporary file, without the versions that the floor hides, and closes the stream.
func spill(from stream, floor ids.Revision, dir string) (_ *spilled, err error) {
	defer from.close()
	f, err := os.CreateTemp(dir, "pontoon-backup-*")
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			_ = f.Close()
		}
	}()
	if err := os.Remove(f.Name()); err != nil {
		return nil, err
	}
	e, err := newEncoder(f, nil)
	if err != nil {
		return nil, err
	}
	var below []byte // the last key with a version at or below the floor
	for {
		ev, err := from.next()
		if err != nil {
			return nil, err
		}
		if ev == nil {
			break
		}
		if bytes.Equal(below, ev.Key) {
			continue
		}
		if ev.Rev <= floor {
			below = ev.Key
		}
		if err := e.add(ev); err != nil {
			return nil, err
		}
	}
	if err := e.close(); err != nil {
		return nil, err
	}
	if _, err := f.Seek(0, 0); err != nil {
		return nil, err
	}
	d, err := newDecoder(f, nil)
	return &spilled{f: f, d: d}, err
}

func (s *spilled) next() (*kvevent.Event, error) { return s.d.next() }

func (s *spilled) close() {
	s.d.close()
	_ = s.f.Close()
}

// stream merges all layers of a point. It may omit versions that a floor hides. Temporary files go to tempDir,
// or to the system's directory if that is empty.
func (a *Archive) stream(
	ctx context.Context, p *Point, span ids.Span, floor ids.Revision, tempDir string,
) (*merged, error) {
	var open []stream
	for _, l := range p.within(span) {
		open = append(open, &layerStream{a: a, ctx: ctx, parts: l, to: p.Revision})
	}
	if len(open) <= mergeMax {
		return merge(open), nil
	}
	// The oldest layer is the full backup. It is usually the largest, so it is never copied.
	oldest, open := open[len(open)-1], open[:len(open)-1]
	for len(open) >= mergeMax {
		// A layer opens its first piece when it is merged. So not more than mergeMax are open here, and the
		// files need no connection.
		s, err := spill(merge(open[:mergeMax]), floor, tempDir)
		open = open[mergeMax:]
		if err != nil {
			for _, o := range open {
				o.close()
			}
			return nil, err
		}
		open = append(open, s)
	}
	return merge(append(open, oldest)), nil
}

// within returns the layers that have keys of a span, and only those of their parts.
func (p *Point) within(span ids.Span) (out []layer) {
	for _, l := range p.layers {
		if parts := l.within(span); len(parts) > 0 {
			out = append(out, parts)
		}
	}
	return out
}

// within returns the parts that have keys of a span.
func (l layer) within(span ids.Span) (out layer) {
	for _, p := range l {
		if p.span = p.span.Intersect(span); !p.span.Empty() && p.piece.Name != "" {
			out = append(out, p)
		}
	}
	return out
}

// History calls fn for the history of a span at a point: all versions since a floor, and the last version of
// each key at or below it, unless that is a tombstone below it. They come in key order, each key's newest
// version first. fn may keep the event. It returns false to end the call. The span lies in that of the point,
// and the floor is not below the point's.
//
// A piece is verified when it has been read to its end. So the caller must not act on any event until History
// has run to completion and returned nil.
func (a *Archive) History(
	ctx context.Context, p *Point, span ids.Span, floor ids.Revision, fn func(*kvevent.Event) bool,
) error {
	if floor < p.Floor {
		return &kvevent.CompactedError{Floor: p.Floor}
	}
	m, err := a.stream(ctx, p, span, floor, "")
	if err != nil {
		return err
	}
	defer m.close()
	var below []byte // the last key for which a version at or below the floor was seen
	for {
		ev, err := m.next()
		if ev == nil || err != nil {
			return err
		}
		if ev.Rev <= floor {
			if below != nil && bytes.Equal(below, ev.Key) {
				continue
			}
			if below = ev.Key; ev.Tombstone && ev.Rev < floor {
				continue
			}
		}
		if !fn(ev) {
			return nil
		}
	}
}

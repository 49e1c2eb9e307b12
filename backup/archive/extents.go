package archive

import (
	"bytes"
	"slices"

	"github.com/pontoon-kv/pontoon/backup/restore"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// tally adds up what the pieces say about the keys between two adjacent piece boundaries. It has only integers,
// because all nodes must get the same result on any processor.
type tally struct {
	bytes       int64 // size of all versions
	keys        int64 // number of keys that are live at the restored revision
	versionSize int64 // the largest average version size of any piece
	spillable   int64 // compressed bytes of all but the oldest layer
}

// Extents implements restore.Indexed. They start where pieces start or end.
func (h *History) Extents(splits [][]byte) []restore.Extent {
	p := h.point
	bounds := [][]byte{ids.UserSpace.Start, ids.UserSpace.End}
	for _, key := range splits {
		bounds = append(bounds, ids.UserKey(key))
	}
	layers := p.within(ids.UserSpace)
	for _, l := range layers {
		for _, part := range l {
			bounds = append(bounds, part.span.Start, part.span.End)
		}
	}
	slices.SortFunc(bounds, bytes.Compare)
	bounds = slices.CompactFunc(bounds, bytes.Equal)
	tallies := make([]tally, len(bounds)-1)
	for i, l := range p.layers {
		for _, part := range l.within(ids.UserSpace) {
			t := tallyOf(&part.piece, i == 0 && p.Revision < p.top.Revision)
			if i < len(p.layers)-1 {
				t.spillable = part.piece.Size
			}
			from, _ := slices.BinarySearchFunc(bounds, part.span.Start, bytes.Compare)
			to, _ := slices.BinarySearchFunc(bounds, part.span.End, bytes.Compare)
			t.spread(tallies[from:to])
		}
	}
	out := make([]restore.Extent, len(tallies))
	for i, t := range tallies {
		kept := t.bytes
		if h.header.Floor >= p.Revision && t.keys < t.bytes/max(t.versionSize, 1) { // only live keys are restored
			kept = max(t.keys, 0) * t.versionSize
		}
		out[i] = restore.Extent{Start: bounds[i], Bytes: kept, Read: t.bytes, Space: kept + kept/spaceMargin}
		if len(layers) > mergeMax { // each temporary file has at most one version of a key below the floor
			out[i].Space += min(t.spillable, kept*int64(len(layers)/mergeMax))
		}
	}
	return out
}

// spaceMargin is the fraction of the estimate that is added for its error and for the tables' overhead.
const spaceMargin = 4

// tallyOf describes a piece. partial says that the point lies within the piece's revisions.
func tallyOf(p *Piece, partial bool) tally {
	s, ok := p.summary()
	if !ok {
		s.bytes = p.Size // tables are compressed, too
	}
	if !ok || partial { // the point is often just before a mass deletion, which must not count
		s.keys = p.Versions
	}
	return tally{bytes: s.bytes, keys: s.keys, versionSize: s.bytes/max(p.Versions, 1) + 1}
}

// spread adds equal portions of a piece to the tallies that it covers.
func (t tally) spread(over []tally) {
	n := int64(len(over))
	for i := range n {
		portion := func(all int64) int64 { return all*(i+1)/n - all*i/n }
		o := &over[i]
		o.bytes += portion(t.bytes)
		o.keys += portion(t.keys)
		o.spillable += portion(t.spillable)
		o.versionSize = max(o.versionSize, t.versionSize)
	}
}

package rangegroup

import (
	"bytes"
	"math"
	"slices"
	"sort"

	"github.com/pontoon-kv/pontoon/internal/observe/cost"
	"github.com/pontoon-kv/pontoon/internal/observe/crossing"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

const (
	// A boundary may be off by depthWorth of a piece to be one directory closer to the root. That spares watches and
	// rare lists, which samples do not show.
	depthWorth = 0.1
	// steadyMin is the share of the load that must stay in the same pieces while it is sampled.
	steadyMin = 0.4
)

// samplesPerPiece limits the pieces of a range with few requests, whose keys would be mostly chance.
var samplesPerPiece = threshold.New("rangegroup.samplesPerPiece", 32, 2)

// LoadSplitKey returns the key that halves a range's load. hot means that a single key causes most of the load. With
// too few samples, it returns nil and false.
func (h *Host) LoadSplitKey(id ids.RangeID) (key []byte, hot bool) {
	l := h.LoadSampler(id)
	all := l.samples.within(l.span)
	if len(all) < samplesUsual {
		return nil, false
	}
	if keys := chooseCuts(cutsOf(all), 2); keys != nil {
		return keys[0], false
	}
	return nil, true
}

// Divide proposes to split the range into at most so many pieces of equal cost.
func (l LoadSampler) Divide(pieces int) cost.Division {
	all := l.samples.within(l.span)
	d, cuts := cost.Division{Obstacle: cost.Unsampled}, cutsOf(all)
	for n := min(pieces, len(all)/samplesPerPiece.Get()); n >= 2; n = (n + 1) / 2 {
		keys := chooseCuts(cuts, n)
		crosses := func(s ids.Span) bool {
			i := pieceOf(keys, s.Start)
			return i < len(keys) && bytes.Compare(keys[i], s.End) < 0
		}
		switch {
		case keys == nil && shareOf(all, ids.Span.Single) > 0.5:
			d.Obstacle = cost.SingleKey
		case keys == nil || shareOf(all, crosses) > crossing.Max:
			d.Obstacle = cost.Crossed
		case steadiness(all, keys) < steadyMin:
			return cost.Division{Obstacle: cost.Moving}
		default:
			return cost.Division{Keys: keys}
		}
	}
	return d
}

// cut is a possible split key, with the shares of the work that lie before it and that cross it. Half of the latter
// counts as before it.
type cut struct {
	boundary
	before, crossing float64
}

// cutsOf returns a cut before each distinct start of a sample but the first, in key order.
func cutsOf(all []sample) (cuts []cut) {
	starts, ends := slices.Clone(all), slices.Clone(all)
	slices.SortFunc(starts, func(a, b sample) int { return bytes.Compare(a.span.Start, b.span.Start) })
	slices.SortFunc(ends, func(a, b sample) int { return bytes.Compare(a.span.End, b.span.End) })
	var total, started, ended float64
	for _, s := range all {
		total += float64(s.work)
	}
	for i := 1; i < len(starts); i++ {
		started += float64(starts[i-1].work)
		below, key := starts[i-1].span.Start, starts[i].span.Start
		if bytes.Equal(below, key) {
			continue
		}
		b := boundary{key: key} // a lease range is split only at the key of a lease
		if !ids.SystemSpan.Contains(key) {
			b = boundaryOf(below, key)
		}
		for ; bytes.Compare(ends[0].span.End, b.key) <= 0; ends = ends[1:] {
			ended += float64(ends[0].work)
		}
		cuts = append(cuts, cut{b, (started + ended) / 2 / total, (started - ended) / total})
	}
	return cuts
}

// chooseCuts returns the best key near each multiple of a piece. It skips those that fall within a hot key, so no piece
// has less than half of its share.
func chooseCuts(cuts []cut, pieces int) (keys [][]byte) {
	piece, last := 1/float64(pieces), 0.0
	for n := 1; n < pieces; n++ {
		best, least := cut{}, math.Inf(1)
		for _, c := range cuts {
			off := math.Abs(c.before - float64(n)*piece)
			penalty := off + c.crossing/crossing.Max + depthWorth*piece*float64(c.depth)
			if off <= piece/2 && c.before-last >= piece/2 && penalty < least {
				best, least = c, penalty
			}
		}
		if best.key != nil {
			keys, last = append(keys, best.key), best.before
		}
	}
	return keys
}

func pieceOf(keys [][]byte, key []byte) int {
	return sort.Search(len(keys), func(i int) bool { return bytes.Compare(keys[i], key) > 0 })
}

// shareOf returns the share of the work whose spans match.
func shareOf(all []sample, matches func(ids.Span) bool) float64 {
	var part, total int
	for _, s := range all {
		if total += s.work; matches(s.span) {
			part += s.work
		}
	}
	return float64(part) / float64(total)
}

// steadiness compares how the oldest and the newest quarter of the samples fall into pieces. It is 1 if they do so
// alike, and 0 for rising keys.
func steadiness(all []sample, keys [][]byte) float64 {
	quarter, common, old := len(all)/4, 0, make([]int, len(keys)+1)
	for _, s := range all[:quarter] {
		old[pieceOf(keys, s.span.Start)]++
	}
	for _, s := range all[len(all)-quarter:] {
		if i := pieceOf(keys, s.span.Start); old[i] > 0 {
			old[i]--
			common++
		}
	}
	return float64(common) / float64(quarter)
}

package archive

import (
	"context"
	"slices"
)

// Releases up to 0.7.0 did not check the order of the versions that they wrote, so their chains may not be restorable;
// see repeats.go. The cluster cannot read an encrypted chain to find out. Instead, it soon starts a checked chain, and
// keeps all others until then.

// The values of Manifest.Order. They describe a backup together with all that it builds on, so a chain that an earlier
// release has extended is unchecked. Releases up to 0.9.0 also wrote "mixed", which counts as unchecked.
const (
	orderUnchecked = ""
	orderChecked   = "checked"
)

// unchecked reports whether a piece has versions whose order its writer did not check.
func (p Piece) unchecked() bool { return p.Name != "" && !p.OrderChecked }

// orderOf returns Manifest.Order for the pieces that the nodes have returned. base is nil for a full backup.
func orderOf(pieces []Piece, base *Manifest) string {
	if base != nil && base.Order != orderChecked {
		return orderUnchecked
	}
	if slices.ContainsFunc(pieces, Piece.unchecked) {
		return orderUnchecked
	}
	return orderChecked
}

// awaitsCheckedChain reports whether refs[:first] must not be pruned yet: some chain is unchecked, and no checked one
// that can be restored would remain.
func (a *Archive) awaitsCheckedChain(ctx context.Context, refs []Ref, first int) (bool, error) {
	someUnchecked := false
	for i, r := range slices.Backward(refs) {
		if endsChain := i == len(refs)-1 || refs[i+1].Base == 0; !endsChain {
			continue
		}
		m, err := a.Manifest(ctx, r)
		if err != nil && !isDamaged(err) {
			return false, err
		}
		if err != nil || m.Order != orderChecked {
			someUnchecked = true
			continue
		}
		if i < first {
			continue
		}
		if _, err := a.scrub(ctx, refs, r, deepScrub); !isDamaged(err) {
			return false, err
		}
	}
	return someUnchecked, nil
}

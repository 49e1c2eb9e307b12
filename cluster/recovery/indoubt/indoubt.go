// Package indoubt lists the batches of transactions that a rebuild of the placement group may leave partly applied.
package indoubt

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/internal/text/keynames"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
)

const (
	// listBytes limits the keys in a list. Each counts for keyBytes more than its size, which limits their number.
	listBytes = 512 << 10
	keyBytes  = 512
)

// Merge combines the parts of each batch, and sorts the batches and their keys. Once the list is full, one span replaces
// the remaining keys of each batch, so that the list still covers them all.
func Merge(parts []*pontoonpb.BatchInDoubt) (out []*pontoonpb.BatchInDoubt) {
	byID := func(a, b *pontoonpb.BatchInDoubt) int { return cmp.Compare(a.Id, b.Id) }
	for _, p := range slices.SortedFunc(slices.Values(parts), byID) {
		if len(out) == 0 || out[len(out)-1].Id != p.Id {
			out = append(out, &pontoonpb.BatchInDoubt{Id: p.Id, Commits: p.Commits})
		}
		b := out[len(out)-1]
		b.Keys, b.Truncated = append(b.Keys, p.Keys...), b.Truncated || p.Truncated
	}
	room := listBytes
	for _, b := range out {
		slices.SortFunc(b.Keys, compareSpans)
		b.Keys = slices.CompactFunc(b.Keys, func(x, y *pontoonpb.KeySpan) bool { return compareSpans(x, y) == 0 })
		for i, k := range b.Keys {
			if room -= keyBytes + len(k.Start) + len(k.End); room < 0 && i < len(b.Keys)-1 {
				rest := ids.Hull(wire.SpansFromProto(b.Keys[i:])...)
				b.Keys, b.Truncated = append(b.Keys[:i], wire.SpanToProto(rest)), true
				break
			}
		}
	}
	return out
}

func compareSpans(a, b *pontoonpb.KeySpan) int {
	return cmp.Or(bytes.Compare(a.Start, b.Start), bytes.Compare(a.End, b.End))
}

// Keys returns the exact keys of a batch in printable form.
func Keys(b *pontoonpb.BatchInDoubt) (out []string) {
	for _, k := range b.Keys {
		if string(k.End) == string(k.Start)+"\x00" {
			out = append(out, ids.KeyString(k.Start))
		} else {
			out = append(out, keynames.Between(k.Start, k.End))
		}
	}
	if b.Truncated {
		out = append(out, "(truncated: spans stand for the keys that are not listed)")
	}
	return out
}

// Warning returns the lines that explain a list to the operator, or "" if it is empty.
func Warning(list []*pontoonpb.BatchInDoubt) string {
	if len(list) == 0 {
		return ""
	}
	var w strings.Builder
	w.WriteString("WARNING: these batches of transactions were in flight, and may be left partly applied. Only their locked keys\n" +
		"are listed. Read those, and the keys that were written together with them, before you repeat a write.\n")
	for _, b := range list {
		fate := "has no known outcome, and may have been acknowledged"
		if b.Commits {
			fate = "commits, but may have been aborted in other ranges"
		}
		fmt.Fprintf(&w, "Batch %s %s:\n  %s\n", b.Id, fate, strings.Join(Keys(b), "\n  "))
	}
	return w.String()
}

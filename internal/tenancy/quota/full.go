package quota

import (
	"bytes"
	"slices"
	"sort"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Level is how far a prefix has used up its bytes and keys.
type Level uint8

// The levels.
const (
	HasSpace  Level = iota
	NoNewKeys       // keys may be changed and deleted
	NoChanges       // keys may only be deleted
)

// Full is a prefix that has used up its quota, or a part of one. Its span is of addressed keys.
type Full struct {
	Span  ids.Span
	Level Level
}

// Refuses reports whether a put of a key is refused. live says whether the key is there.
func (f *Full) Refuses(key []byte, live bool) bool {
	return (!live || f.Level >= NoChanges) && f.Span.Contains(key)
}

// Flatten returns disjoint spans in key order that refuse the same puts as full.
func Flatten(full []Full) (flat []Full) {
	type edge struct {
		key   []byte
		level Level
		delta int
	}
	var edges []edge
	for _, f := range full {
		level := min(f.Level, NoChanges)
		edges = append(edges, edge{f.Span.Start, level, 1}, edge{f.Span.End, level, -1})
	}
	slices.SortFunc(edges, func(a, b edge) int { return bytes.Compare(a.key, b.key) })
	var open [NoChanges + 1]int
	for i := 1; i < len(edges); i++ {
		e := edges[i-1]
		open[e.level] += e.delta
		switch span := (ids.Span{Start: e.key, End: edges[i].key}); {
		case span.Empty():
		case open[NoChanges] > 0:
			flat = append(flat, Full{span, NoChanges})
		case open[NoNewKeys] > 0:
			flat = append(flat, Full{span, NoNewKeys})
		}
	}
	return flat
}

// From returns the spans of a flattened list that end after a key.
func From(flat []Full, key []byte) []Full {
	return flat[sort.Search(len(flat), func(i int) bool { return bytes.Compare(flat[i].Span.End, key) > 0 }):]
}

// Within returns the spans of a flattened list that overlap a span.
func Within(flat []Full, span ids.Span) []Full {
	flat = From(flat, span.Start)
	return flat[:sort.Search(len(flat), func(i int) bool { return bytes.Compare(flat[i].Span.Start, span.End) >= 0 })]
}

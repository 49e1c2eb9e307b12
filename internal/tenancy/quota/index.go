package quota

import "slices"

// Index finds the prefixes of keys among many. Its time depends on how many lengths they have, not on their
// number.
type Index struct {
	lengths []int // ascending
	at      map[string]int
}

// NewIndex returns an index of different prefixes.
func NewIndex(prefixes []string) Index {
	x := Index{at: make(map[string]int, len(prefixes))}
	for i, p := range prefixes {
		x.at[p] = i
		x.lengths = append(x.lengths, len(p))
	}
	slices.Sort(x.lengths)
	x.lengths = slices.Compact(x.lengths)
	return x
}

// Each calls fn with the position of each prefix of a key.
func (x *Index) Each(key []byte, fn func(i int)) {
	for _, n := range x.lengths {
		if n > len(key) {
			return
		}
		if i, ok := x.at[string(key[:n])]; ok {
			fn(i)
		}
	}
}

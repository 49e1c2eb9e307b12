package heat

import (
	"cmp"
	"maps"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// PrefixRows is the number of rows to request for a table that is passed to Busiest. Prefixes are inferred from the
// rows, so a coarser table may name others.
const PrefixRows = rowsMax

// Busiest returns up to limit prefixes, the busiest first. Each row counts for the longest of them that it has. The table covers
// the keys with the prefix within. If depth is positive, no prefix has more directory levels than that below within.
func Busiest(table *pontoonpb.HeatResponse, within string, depth, limit int) []*pontoonpb.HeatPrefix {
	seconds := KnownSeconds(table)
	if seconds == 0 {
		return nil
	}
	var out []*pontoonpb.HeatPrefix
	rates, total := ratesByPrefix(table, within, depth, limit)
	for _, prefix := range slices.Sorted(maps.Keys(rates)) {
		p := &pontoonpb.HeatPrefix{Prefix: []byte(prefix)}
		for c, rate := range rates[prefix] {
			column := table.Columns[c]
			p.PerSecond += rate * float64(column.ToUnix-column.FromUnix) / float64(seconds)
			if rate > p.PeakPerSecond {
				p.PeakPerSecond, p.PeakUnix = rate, column.FromUnix
			}
		}
		p.Share = p.PerSecond * float64(seconds) / total
		out = append(out, p)
	}
	slices.SortStableFunc(out, func(x, y *pontoonpb.HeatPrefix) int { return cmp.Compare(y.PerSecond, x.PerSecond) })
	return out
}

// KnownSeconds returns for how much of a table's time some node has data.
func KnownSeconds(table *pontoonpb.HeatResponse) (seconds int64) {
	if len(table.Rows) == 0 {
		return 0
	}
	for c, column := range table.Columns {
		if table.Heat[c] >= 0 {
			seconds += column.ToUnix - column.FromUnix
		}
	}
	return seconds
}

// ratesByPrefix returns the heat per second of the listed prefixes in each column, and the heat of the whole table.
func ratesByPrefix(table *pontoonpb.HeatResponse, within string, depth, limit int) (map[string][]float64, float64) {
	rows, total := weighRows(table, within)
	prefixes := Prefixes(table, within)
	heat := map[string]float64{within: 0}
	for row, prefix := range prefixes {
		if depth > 0 {
			prefix = atDepth(prefix, within, depth)
		}
		heat[prefix] += rows[row].heat
		dir, _ := directory(prefix)
		for i := len(within); i < len(dir); i++ {
			if dir[i] == '/' {
				heat[dir[:i+1]] += 0 // it may have to stand for the directories in it
			}
		}
	}
	listed := hotterThan(heat, 0)
	for len(listed) > limit {
		ascending := slices.Sorted(maps.Values(listed))
		listed = hotterThan(heat, ascending[len(ascending)-limit-1])
	}
	width := len(table.Columns)
	rates := map[string][]float64{}
	for row, prefix := range prefixes {
		prefix, ok := longestPrefix(listed, prefix)
		if !ok {
			continue
		}
		if rates[prefix] == nil {
			rates[prefix] = make([]float64, width)
		}
		for c, rate := range table.Heat[row*width : (row+1)*width] {
			rates[prefix][c] += max(float64(rate), 0)
		}
	}
	return rates, total
}

// hotterThan returns the prefixes whose heat exceeds a threshold. Each of the others adds its heat to the next shorter one.
func hotterThan(heat map[string]float64, threshold float64) map[string]float64 {
	sums := maps.Clone(heat)
	for _, prefix := range slices.Backward(slices.Sorted(maps.Keys(sums))) {
		if sum := sums[prefix]; sum <= threshold {
			delete(sums, prefix)
			if shorter, ok := longestPrefix(sums, prefix); ok {
				sums[shorter] += sum
			}
		}
	}
	return sums
}

// longestPrefix returns the longest key of a map with which a text begins.
func longestPrefix(among map[string]float64, text string) (prefix string, ok bool) {
	for n := len(text); n >= 0; n-- {
		if _, ok := among[text[:n]]; ok {
			return text[:n], true
		}
	}
	return "", false
}

// atDepth cuts a prefix after depth directory levels below within. A slash that follows no name, like the one at the
// start of a key, does not end a level.
func atDepth(prefix, within string, depth int) string {
	dir, _ := directory(prefix)
	for i := len(within) + 1; i < len(dir); i++ {
		if dir[i] != '/' || dir[i-1] == '/' {
			continue
		}
		if depth--; depth == 0 {
			return dir[:i+1]
		}
	}
	return prefix
}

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

// Busiest adds up the rows of each prefix, and returns the prefixes with any heat, the busiest first. The table covers
// the keys with the prefix within. If depth is positive, no prefix has more directory levels than that below within.
func Busiest(table *pontoonpb.HeatResponse, within string, depth int) []*pontoonpb.HeatPrefix {
	seconds := KnownSeconds(table)
	if seconds == 0 {
		return nil
	}
	var (
		out   []*pontoonpb.HeatPrefix
		total float64
	)
	rates := ratesByPrefix(table, within, depth)
	for _, prefix := range slices.Sorted(maps.Keys(rates)) {
		p := &pontoonpb.HeatPrefix{Prefix: []byte(prefix)}
		for c, rate := range rates[prefix] {
			column := table.Columns[c]
			p.PerSecond += rate * float64(column.ToUnix-column.FromUnix) / float64(seconds)
			if rate > p.PeakPerSecond {
				p.PeakPerSecond, p.PeakUnix = rate, column.FromUnix
			}
		}
		if p.PerSecond > 0 {
			out = append(out, p)
			total += p.PerSecond
		}
	}
	for _, p := range out {
		p.Share = p.PerSecond / total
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

// ratesByPrefix returns each prefix's heat per second, in each column.
func ratesByPrefix(table *pontoonpb.HeatResponse, within string, depth int) map[string][]float64 {
	width := len(table.Columns)
	rates := map[string][]float64{}
	for row, prefix := range Prefixes(table, within) {
		if depth > 0 {
			prefix = atDepth(prefix, within, depth)
		}
		if rates[prefix] == nil {
			rates[prefix] = make([]float64, width)
		}
		for c, rate := range table.Heat[row*width : (row+1)*width] {
			rates[prefix][c] += max(float64(rate), 0)
		}
	}
	return rates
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

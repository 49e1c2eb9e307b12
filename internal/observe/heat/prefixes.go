package heat

import (
	"strings"
	"unicode/utf8"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

const (
	// hotShare is the share of a table's heat that a prefix needs to be reported, unless it is a directory.
	hotShare = 0.05
	// wordShare is the share of its parent's heat that a byte needs to extend a prefix. The bytes of hashes and
	// random names stay far below it.
	wordShare = 0.25
	// A digit needs a larger share than wordShare, because even uniformly used counters have skewed digits: 56% of the
	// numbers below 2,000 begin with 1. digitShareOfTwo applies if only two different bytes follow the prefix, as when
	// a zero-padded counter has just gained a digit; their ratio can then be anything.
	digitShare, digitShareOfTwo = 0.6, 0.875
)

// Prefixes returns, for each row of a heat map (load by key span and time), the prefix under which to report it. The
// table covers the keys with the prefix within.
//
// Paths are reported by directory. A directory says too little if it is the root or the subject of the query, or
// if its keys are binary. There, prefixes are inferred from the distribution of the heat, whatever separators the
// keys use.
func Prefixes(table *pontoonpb.HeatResponse, within string) []string {
	rows, total := weighRows(table, within)
	byDirectory, infer := map[string][]*keyRow{}, map[string]bool{}
	for i := range rows {
		r := &rows[i]
		dir, binary := directory(r.common)
		r.prefix = r.common[:max(len(dir), len(within))]
		byDirectory[r.prefix] = append(byDirectory[r.prefix], r)
		if binary || r.prefix == within || r.prefix == "/" {
			infer[r.prefix] = true
		}
	}
	for dir := range infer {
		extend(byDirectory[dir], len(dir), hotShare*total)
	}
	prefixes := make([]string, len(rows))
	for i := range rows {
		prefixes[i] = rows[i].prefix
	}
	return prefixes
}

// keyRow is a row of a table, summed over time.
type keyRow struct {
	common string // what all of its keys begin with
	single bool   // common is its only key
	heat   float64
	prefix string // the part of common that is reported
}

func weighRows(table *pontoonpb.HeatResponse, within string) (rows []keyRow, total float64) {
	for i, row := range table.Rows {
		start, end := string(row.Start), afterPrefix(within)
		if i+1 < len(table.Rows) {
			end = string(table.Rows[i+1].Start)
		}
		r := keyRow{common: start, single: end == start+"\x00"}
		if !r.single {
			// A row that begins after a key begins with that key and a zero byte, which is not part of a name.
			r.common = Prefix(strings.TrimSuffix(start, "\x00"), end)
		}
		if len(r.common) < len(within) {
			r.common = within
		}
		for c, column := range table.Columns {
			r.heat += max(float64(table.Heat[i*len(table.Columns)+c]), 0) * float64(column.ToUnix-column.FromUnix)
		}
		rows, total = append(rows, r), total+r.heat
	}
	return rows, total
}

// directory returns key up to its last slash. It ignores the slashes in binary data, where they are accidental.
func directory(key string) (dir string, binary bool) {
	for i := 0; utf8.FullRuneInString(key[i:]); { // a prefix may end inside a character
		c, size := utf8.DecodeRuneInString(key[i:])
		if c < ' ' || c == utf8.RuneError {
			return dir, true
		}
		if i += size; c == '/' {
			dir = key[:i]
		}
	}
	return dir, false
}

// extend walks down the trie of rows that share their first depth bytes. It lengthens the prefix of each branch
// that has at least the heat hot and stands out from its siblings.
func extend(rows []*keyRow, depth int, hot float64) {
	branches, heats, all := map[byte][]*keyRow{}, map[byte]float64{}, 0.0
	for _, r := range rows {
		all += r.heat
		switch {
		case r.heat == 0:
		case len(r.common) > depth:
			b := r.common[depth]
			branches[b], heats[b] = append(branches[b], r), heats[b]+r.heat
		case r.single && r.heat >= hot:
			r.prefix = r.common
		}
	}
	for b, branch := range branches {
		if heats[b] < hot {
			continue
		}
		if prefix := branch[0].common[:depth+1]; standsOut(prefix, heats[b]/all, len(branches)) {
			for _, r := range branch {
				r.prefix = prefix
			}
		}
		extend(branch, depth+1, hot)
	}
}

// standsOut reports whether the last byte of a prefix is significant, given the share of the parent's heat that
// it has and the parent's number of branches.
func standsOut(prefix string, share float64, branches int) bool {
	switch {
	case !endsInNumber(prefix):
		return share >= wordShare
	case branches == 1:
		return false // such as a leading zero
	case branches == 2:
		return share >= digitShareOfTwo
	}
	return share >= digitShare
}

// endsInNumber reports whether the last byte of a prefix looks like part of a decimal number, or of a binary one
// of up to eight bytes.
func endsInNumber(prefix string) bool {
	last := prefix[len(prefix)-1]
	return last == 0 || '0' <= last && last <= '9' || strings.Contains(prefix[max(len(prefix)-8, 0):], "\x00\x00")
}

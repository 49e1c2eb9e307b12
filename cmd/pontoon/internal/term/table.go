package term

import (
	"bytes"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"unicode/utf8"
)

// Table has columns under headings. The last columns appear only in the wide format.
//
// If a table is too wide for the terminal, the columns in Spare are left out, the longest cells are shortened in the
// middle, and the last column wraps. The wide format, and output that is not to a terminal, is complete.
type Table struct {
	w     io.Writer
	show  int // number of columns shown; 0: all, and there are no headings
	rows  [][]string
	Spare []string // headings of columns that are left out on a narrow terminal, the first one first
	Prose string   // heading of the column that is the last one on a narrow terminal
}

// NewTable begins a table. The headings in head are always shown, those in more only in the wide format.
func NewTable(w io.Writer, wide bool, head []string, more ...string) *Table {
	t := &Table{w: w, show: len(head)}
	if wide {
		t.show += len(more)
	}
	cells := make([]any, 0, len(head)+len(more))
	for _, h := range append(slices.Clone(head), more...) {
		cells = append(cells, h)
	}
	if len(head) > 0 {
		t.Row(cells...)
	}
	return t
}

// Row adds a line. It needs a cell for every heading, including those that are not shown.
func (t *Table) Row(cells ...any) {
	if t.show > 0 {
		cells = cells[:t.show]
	}
	line := make([]string, len(cells))
	for i, c := range cells {
		line[i] = Printable(fmt.Sprint(c))
	}
	t.rows = append(t.rows, line)
}

// End writes the table.
func (t *Table) End() error {
	if width := WidthOf(t.w); width > 0 {
		t.fit(width)
	}
	var b bytes.Buffer
	tw := tabwriter.NewWriter(&b, 0, 4, 2, ' ', 0)
	for _, row := range t.rows {
		fmt.Fprintln(tw, strings.Join(row, "\t"))
	}
	if err := tw.Flush(); err != nil {
		return err
	}
	_, err := t.w.Write(b.Bytes())
	return err
}

// fit makes a table narrower. The stream breaks what is still too long in the last column.
func (t *Table) fit(width int) {
	if t.show > 0 {
		t.leaveOut(width)
	}
	for {
		widths := t.widths()
		last := len(widths) - 1
		over := sum(widths) - widths[last] + min(widths[last], narrowest) - width
		if over <= 0 || !t.shortenLongest(last, over) {
			break
		}
	}
	// A word that is longer than the last column could not be broken.
	widths := t.widths()
	last := len(widths) - 1
	left := width - (sum(widths) - widths[last])
	for _, row := range t.rows {
		if last >= len(row) || left < narrowest {
			continue
		}
		for word := range strings.FieldsSeq(row[last]) {
			if utf8.RuneCountInString(word) > left {
				row[last] = strings.Replace(row[last], word, Shortened(word, left), 1)
			}
		}
	}
}

// shortenLongest leaves out the middle of the longest cells before a column, and of others as long. It
// reports whether that was possible: headings stay, and so does a part of each cell.
func (t *Table) shortenLongest(before, by int) bool {
	const least = 10
	column, longest, most := 0, 0, 0
	for i, row := range t.rows {
		if i == 0 && t.show > 0 {
			continue
		}
		for c, cell := range row[:min(before, len(row))] {
			n, floor := utf8.RuneCountInString(cell), least
			if t.show > 0 {
				floor = max(least, utf8.RuneCountInString(t.rows[0][c]))
			}
			if n > longest && n > floor {
				column, longest, most = c, n, max(n-(by+1)/2, floor) // the rest may be for another column
			}
		}
	}
	for i, row := range t.rows {
		if longest > 0 && column < len(row) && (i > 0 || t.show == 0) {
			row[column] = Shortened(row[column], most)
		}
	}
	return longest > 0
}

// leaveOut removes columns until the table fits: first those without content, then those in Spare.
func (t *Table) leaveOut(width int) {
	head := t.rows[0]
	for i := len(head) - 1; i > 0; i-- {
		says := func(row []string) bool { return row[i] != "-" && row[i] != "" }
		if sum(t.widths()) > width && !slices.ContainsFunc(t.rows[1:], says) {
			t.remove(i)
		}
	}
	for _, name := range t.Spare {
		if i := slices.Index(t.rows[0], name); i >= 0 && sum(t.widths()) > width {
			t.remove(i)
		}
	}
	if i := slices.Index(t.rows[0], t.Prose); i >= 0 && sum(t.widths()) > width {
		for n, row := range t.rows {
			cell := row[i]
			t.rows[n] = append(slices.Delete(row, i, i+1), cell)
		}
	}
}

func (t *Table) remove(column int) {
	for i, row := range t.rows {
		t.rows[i] = slices.Delete(row, column, column+1)
	}
}

// widths returns the widths of the columns, with the two spaces behind all but the last one.
func (t *Table) widths() []int {
	var out []int
	for _, row := range t.rows {
		for i, cell := range row {
			if i == len(out) {
				out = append(out, 0)
			}
			out[i] = max(out[i], utf8.RuneCountInString(cell)+2)
		}
	}
	if len(out) > 0 {
		out[len(out)-1] -= 2
	}
	return out
}

func sum(all []int) (n int) {
	for _, v := range all {
		n += v
	}
	return n
}

// Facts prints pairs of a name and its value.
func Facts(w io.Writer, pairs ...string) error {
	t := NewTable(w, true, nil)
	for i := 0; i < len(pairs); i += 2 {
		t.Row(pairs[i], pairs[i+1])
	}
	return t.End()
}

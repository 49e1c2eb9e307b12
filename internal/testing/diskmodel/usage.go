package diskmodel

import (
	"cmp"
	"fmt"
	"maps"
	"path"
	"runtime"
	"slices"
	"strings"
)

// Count is an amount of I/O.
type Count struct{ Ops, Bytes int64 }

func (c Count) add(o Count, sign int64) Count {
	return Count{c.Ops + sign*o.Ops, c.Bytes + sign*o.Bytes}
}

func (c Count) String() string { return fmt.Sprintf("%d (%d kB)", c.Ops, c.Bytes/1000) }

// Usage is the I/O that has reached a volume. Hits in the page cache do not count.
type Usage struct {
	Reads  Count
	WAL    Count // writes
	Tables Count // writes, including those of all other files

	byCause map[string]Count // divides Reads; nil without Options.Attribute
}

// Plus returns the sum of two usages.
func (u Usage) Plus(o Usage) Usage { return u.add(o, 1) }

// Since returns what was added to an earlier usage.
func (u Usage) Since(earlier Usage) Usage { return u.add(earlier, -1) }

func (u Usage) add(o Usage, sign int64) Usage {
	sum := Usage{Reads: u.Reads.add(o.Reads, sign), WAL: u.WAL.add(o.WAL, sign), Tables: u.Tables.add(o.Tables, sign)}
	if u.byCause != nil || o.byCause != nil {
		sum.byCause = map[string]Count{}
	}
	maps.Copy(sum.byCause, u.byCause)
	for cause, c := range o.byCause {
		sum.byCause[cause] = sum.byCause[cause].add(c, sign)
	}
	return sum
}

// Under returns the reads that had one of the functions on their stack. Each is a part of a name such as
// "storage.(*View).Latest".
func (u Usage) Under(functions ...string) (sum Count) {
	if u.byCause == nil {
		panic("diskmodel: Usage.Under needs Options.Attribute")
	}
	for cause, c := range u.byCause {
		if slices.ContainsFunc(functions, func(f string) bool { return strings.Contains(cause, f) }) {
			sum = sum.add(c, 1)
		}
	}
	return sum
}

// String lists the totals, and the stacks that have read the most.
func (u Usage) String() string {
	const causesMax, framesMax = 5, 10
	short := map[string]Count{}
	for cause, c := range u.byCause {
		if frames := strings.Fields(cause); c.Ops > 0 {
			name := strings.Join(frames[:min(len(frames), framesMax)], " < ")
			short[name] = short[name].add(c, 1)
		}
	}
	names := slices.SortedFunc(maps.Keys(short), func(a, b string) int {
		return cmp.Or(cmp.Compare(short[b].Ops, short[a].Ops), cmp.Compare(a, b))
	})
	var s strings.Builder
	s.WriteString(fmt.Sprintf("reads %v, WAL writes %v, table writes %v", u.Reads, u.WAL, u.Tables))
	for _, name := range names[:min(len(names), causesMax)] {
		s.WriteString(fmt.Sprintf("\n  %v: %s", short[name], name))
	}
	return s.String()
}

type stack [96]uintptr

// causes caches the names of stacks.
type causes map[stack]string

// current names the caller's stack, innermost first, by Pontoon's functions and the methods of Pebble's DB.
func (c causes) current() string {
	var s stack
	n := runtime.Callers(4, s[:]) // from the caller of the file's method
	if name, ok := c[s]; ok {
		return name
	}
	var names []string
	for frames, more := runtime.CallersFrames(slices.Clone(s[:n])), true; more; {
		var f runtime.Frame
		if f, more = frames.Next(); strings.Contains(f.Function, "/pontoon/") || strings.Contains(f.Function, ".(*DB).") {
			names = append(names, path.Base(f.Function))
		}
	}
	c[s] = strings.Join(names, " ")
	return c[s]
}

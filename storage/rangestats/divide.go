package rangestats

import "github.com/pontoon-kv/pontoon/proto/ids"

// Section is the size of some adjacent keys.
type Section struct {
	Span  ids.Span
	Bytes int64
	// Coarse means that Bytes is a guess, or exceeds the limit. Only a scan can tell where to divide the section.
	Coarse bool
}

// Divide divides the keys that the table has of a span into sections of at most limit bytes, as far as its buckets allow.
// A bucket that the span overlaps counts in full.
func (t *Table) Divide(span ids.Span, limit int64) (sections []Section) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, b := range t.overlappingLocked(span) {
		p := Section{Span: t.spanLocked(b.index, b.index+1).Intersect(span), Bytes: b.Bytes, Coarse: b.flags&unknown != 0 || b.Bytes > limit}
		if n := len(sections); n > 0 && !p.Coarse && !sections[n-1].Coarse && sections[n-1].Bytes+p.Bytes <= limit {
			sections[n-1].Span.End, sections[n-1].Bytes = p.Span.End, sections[n-1].Bytes+p.Bytes
		} else {
			sections = append(sections, p)
		}
	}
	return sections
}

package eval

import (
	"bytes"
	"slices"

	"github.com/tidwall/btree"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// intervals is a set of keys, as disjoint spans in order. The zero value is empty.
type intervals struct {
	tree *btree.BTreeG[ids.Span]
}

// add adds the keys from start up to end, or just start if end is empty.
func (s *intervals) add(start, end []byte) {
	if len(end) == 0 {
		end = ids.Next(start)
	}
	if bytes.Compare(start, end) < 0 {
		s.insert(ids.Span{Start: start, End: end})
	}
}

func (s *intervals) insert(n ids.Span) {
	if s.tree == nil {
		s.tree = btree.NewBTreeGOptions(func(a, b ids.Span) bool { return bytes.Compare(a.Start, b.Start) < 0 },
			btree.Options{Degree: 8, NoLocks: true})
	}
	for _, o := range s.touching(n) {
		s.tree.Delete(o)
		if bytes.Compare(o.Start, n.Start) < 0 {
			n.Start = o.Start
		}
		if bytes.Compare(o.End, n.End) > 0 {
			n.End = o.End
		}
	}
	s.tree.Set(n)
}

// touching returns the spans that overlap a span or are adjacent to it, in key order.
func (s *intervals) touching(span ids.Span) (touched []ids.Span) {
	if s.tree == nil {
		return nil
	}
	s.tree.Descend(ids.Span{Start: span.End}, func(o ids.Span) bool {
		if bytes.Compare(o.End, span.Start) < 0 {
			return false
		}
		touched = append(touched, o)
		return true
	})
	slices.Reverse(touched)
	return touched
}

func (s *intervals) addAll(o *intervals) {
	if o.tree == nil {
		return
	}
	o.tree.Scan(func(n ids.Span) bool {
		s.insert(n)
		return true
	})
}

func (s *intervals) contain(key string) (found bool) {
	if s.tree == nil {
		return false
	}
	s.tree.Descend(ids.Span{Start: []byte(key)}, func(o ids.Span) bool {
		found = key < string(o.End)
		return false
	})
	return found
}

package router

import (
	"bytes"

	"github.com/tidwall/btree"
)

// table holds routes by start key. They do not overlap, but may leave gaps.
//
// It hides the type of its tree, so that importers do not compile that again. An ordered.Tree would too, but would
// make each lookup allocate.
type table struct{ tree any }

type tableEntry struct {
	start []byte
	route *Route
}

func newTable() *table {
	less := func(a, b tableEntry) bool { return bytes.Compare(a.start, b.start) < 0 }
	return &table{btree.NewBTreeGOptions(less, btree.Options{NoLocks: true, Degree: 16})}
}

func treeOf(t *table) *btree.BTreeG[tableEntry] { return t.tree.(*btree.BTreeG[tableEntry]) }

func (t *table) Copy() *table                                     { return &table{treeOf(t).Copy()} }
func (t *table) Len() int                                         { return treeOf(t).Len() }
func (t *table) Set(e tableEntry)                                 { treeOf(t).Set(e) }
func (t *table) Delete(e tableEntry)                              { treeOf(t).Delete(e) }
func (t *table) Scan(f func(tableEntry) bool)                     { treeOf(t).Scan(f) }
func (t *table) Ascend(from tableEntry, f func(tableEntry) bool)  { treeOf(t).Ascend(from, f) }
func (t *table) Descend(from tableEntry, f func(tableEntry) bool) { treeOf(t).Descend(from, f) }

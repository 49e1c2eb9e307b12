// Package ordered puts B-trees behind an interface, to keep builds fast.
//
// Go compiles a generic type again in every package that can reach it through fields or method signatures, even
// unexported ones. For each type of B-tree, that takes about a second per package. The price of the interface is that
// callbacks escape to the heap, so a lookup on the path of every request should use package btree directly.
// A small constructor needs go:noinline, or its callers compile the tree too.
package ordered

import "github.com/tidwall/btree"

// Tree is a *btree.BTreeG. Reads may run concurrently with each other, but not with changes.
type Tree[T any] interface {
	Get(key T) (T, bool)
	Set(item T) (T, bool)
	Delete(key T) (T, bool)
	Ascend(pivot T, yield func(T) bool)
	Descend(pivot T, yield func(T) bool)
	Scan(yield func(T) bool)
	Items() []T
	Len() int
}

// Map is a *btree.Map.
type Map[K, V any] interface {
	Get(key K) (V, bool)
	Set(key K, value V) (V, bool)
	Load(key K, value V) (V, bool)
	Delete(key K) (V, bool)
	Clear()
	Ascend(pivot K, yield func(K, V) bool)
	Scan(yield func(K, V) bool)
	Values() []V
	Len() int
}

// New returns an empty tree.
func New[T any](less func(a, b T) bool) Tree[T] {
	return btree.NewBTreeGOptions(less, btree.Options{NoLocks: true})
}

// Copy returns a copy-on-write clone in constant time. It counts as a change of t.
func Copy[T any](t Tree[T]) Tree[T] { return t.(*btree.BTreeG[T]).Copy() }

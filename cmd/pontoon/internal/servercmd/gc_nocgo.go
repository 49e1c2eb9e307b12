//go:build !cgo

package servercmd

// GCPercent is how much the heap may grow between garbage collections, in percent. $GOGC overrides it.
// Without cgo, Pebble's cache and memtables are on the heap and make up most of it. With this value a node
// needs about as much memory as one that was built with cgo.
const GCPercent = 50

// cacheOutside says that the cache is not part of Go's memory.
const cacheOutside = false

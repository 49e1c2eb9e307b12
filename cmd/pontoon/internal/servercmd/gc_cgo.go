//go:build cgo

package servercmd

// GCPercent is how much the heap may grow between garbage collections, in percent. $GOGC overrides it. With
// cgo, Pebble keeps its cache and memtables outside the heap, so the heap is small. With Go's default of 100,
// a busy node spends a tenth of its time on garbage collection.
const GCPercent = 400

// cacheOutside says that the cache is not part of Go's memory.
const cacheOutside = true

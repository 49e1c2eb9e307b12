package storage

import (
	"context"
	"io"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
)

// Go compiles a generic type again in every package that can reach it through fields or method signatures, even
// unexported ones. Pebble's DB, Batch, Iterator, Options and table writer lead to seconds' worth of such types, and most
// packages reach Engine. So fields and methods hold them only in interfaces. Plain functions can use them freely.

// database is a *pebble.DB. Use dbOf for the methods that return one of those types.
type database interface {
	Get(key []byte) ([]byte, io.Closer, error)
	LogData(data []byte, opts *pebble.WriteOptions) error
	Ingest(ctx context.Context, paths []string) error
	Flush() error
	AsyncFlush() (<-chan struct{}, error)
	Compact(ctx context.Context, start, end []byte, parallelize bool) error
	EstimateDiskUsage(start, end []byte) (uint64, error)
	SSTables(opts ...pebble.SSTablesOption) ([][]pebble.SSTableInfo, error)
	TableFormat() sstable.TableFormat
	Metrics() *pebble.Metrics
	Close() error
}

// iterator is a *pebble.Iterator.
type iterator interface {
	SetBounds(lower, upper []byte)
	SeekGE(key []byte) bool
	SeekPrefixGE(key []byte) bool
	SeekLT(key []byte) bool
	First() bool
	Last() bool
	Next() bool
	NextPrefix() bool
	Prev() bool
	Key() []byte
	ValueAndErr() ([]byte, error)
	LazyValue() pebble.LazyValue
	Stats() pebble.IteratorStats
	ResetStats()
	Error() error
	Close() error
}

// tableWriter is a *sstable.Writer.
type tableWriter interface {
	Set(key, value []byte) error
	DeleteRange(start, end []byte) error
	Close() error
}

func estimatedSize(w tableWriter) uint64 { return w.(*sstable.Writer).Raw().EstimatedSize() }

func dbOf(e *Engine) *pebble.DB           { return e.db.(*pebble.DB) }
func optionsOf(e *Engine) *pebble.Options { return e.opts.(*pebble.Options) }
func batchOf(b *Batch) *pebble.Batch      { return b.pb.(*pebble.Batch) }

// pinOf returns the iterator that pins a view. Its clones see the same state.
func pinOf(v *View) *pebble.Iterator { return v.cursors[0].it.(*pebble.Iterator) }

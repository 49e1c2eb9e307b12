// Package extsort sorts more records than fit in memory. It spills sorted runs to files, and merges them.
package extsort

import (
	"bytes"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Record is a key with a value. Records sort bytewise by key, and then by value.
type Record struct {
	Key, Value []byte
	ValueLen   int // also set by Keys, which omits Value
}

func compare(a, b *Record) int {
	if order := bytes.Compare(a.Key, b.Key); order != 0 {
		return order
	}
	return bytes.Compare(a.Value, b.Value)
}

// Config configures a Sorter.
type Config struct {
	FS vfs.FS
	// Dir gets the runs. The caller creates it, and removes it after Close.
	Dir string
	// RunBytes limits the records in a buffer. A larger record gets a run of its own.
	RunBytes int
	// Background writes each run while the next one fills. That takes two buffers, which are allocated in full.
	Background bool
	// BeforeSpill, if set, is called before each run is written. Its error fails Add.
	BeforeSpill func() error
}

// Sorter collects records, and then returns them in order any number of times. It is not safe for concurrent use,
// and is useless after an error.
type Sorter struct {
	cfg     Config
	active  *buffer
	spare   *buffer    // belongs to the writing goroutine while written is not nil
	written chan error // gets the result of the write in flight
	runs    []run
}

// New returns an empty sorter, which must be closed.
func New(cfg Config) *Sorter { return &Sorter{cfg: cfg, active: &buffer{}, spare: &buffer{}} }

// Add copies a record whose value is the concatenation of the given parts.
func (s *Sorter) Add(key []byte, value ...[]byte) error {
	valueLen := 0
	for _, part := range value {
		valueLen += len(part)
	}
	if b := s.active; len(b.index) > 0 && b.size()+headerSize+len(key)+valueLen > s.cfg.RunBytes {
		if err := s.spill(); err != nil {
			return err
		}
	}
	if s.cfg.Background && s.active.data == nil {
		s.active.data = make([]byte, 0, s.cfg.RunBytes)
	}
	s.active.add(key, valueLen, value)
	return nil
}

// spill writes the active buffer as a run, after the previous run is complete.
func (s *Sorter) spill() error {
	if err := s.wait(); err != nil {
		return err
	}
	if s.cfg.BeforeSpill != nil {
		if err := s.cfg.BeforeSpill(); err != nil {
			return err
		}
	}
	full := s.active
	r := run{
		path:     s.cfg.FS.PathJoin(s.cfg.Dir, fmt.Sprintf("run-%06d", len(s.runs))),
		keyBytes: int64(len(full.data) - full.valueBytes), valueBytes: int64(full.valueBytes),
	}
	s.runs = append(s.runs, r)
	if !s.cfg.Background {
		return full.flush(s.cfg.FS, r.path)
	}
	written := make(chan error, 1)
	s.active, s.spare, s.written = s.spare, full, written
	go func() { written <- full.flush(s.cfg.FS, r.path) }()
	return nil
}

// Evict moves the buffered records to disk, and frees the memory of the buffer.
func (s *Sorter) Evict() (err error) {
	if len(s.active.index) > 0 {
		err = s.spill()
	}
	s.active = &buffer{}
	return err
}

// BufferedBytes returns the size of the records that the next run would take.
func (s *Sorter) BufferedBytes() int { return s.active.size() }

// Spilled reports whether the sorter has written any file.
func (s *Sorter) Spilled() bool { return len(s.runs) > 0 }

// ReadBytes returns about how much memory Records needs, including the buffered records.
func (s *Sorter) ReadBytes() int {
	return s.BufferedBytes() + len(s.runs)*(keyBufferBytes+valueBufferBytes)
}

// wait returns the result of the write in flight, if there is one.
func (s *Sorter) wait() error {
	if s.written == nil {
		return nil
	}
	err := <-s.written
	s.written = nil
	return err
}

// Records calls fn for each record, in order. The record is valid only during the call.
func (s *Sorter) Records(fn func(Record) error) error { return s.each(true, fn) }

// Keys is Records without reading the values. Equal keys come in any order.
func (s *Sorter) Keys(fn func(Record) error) error { return s.each(false, fn) }

func (s *Sorter) each(values bool, fn func(Record) error) (err error) {
	if err := s.wait(); err != nil {
		return err
	}
	s.spare = &buffer{} // frees its memory
	s.active.sort()
	cursors := []*cursor{s.active.cursor(values)}
	for _, r := range s.runs {
		f, openErr := s.cfg.FS.Open(r.path, vfs.SequentialReadsOption)
		if openErr != nil {
			return openErr
		}
		defer func() { err = errors.Join(err, f.Close()) }()
		cursors = append(cursors, r.cursor(f, values))
	}
	return merge(cursors, fn)
}

// Close waits for the write in flight, and frees the buffers.
func (s *Sorter) Close() {
	_ = s.wait() // nobody will read that run
	s.active, s.spare = &buffer{}, &buffer{}
}

package rangestats

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// The model test is in package rangegroup, where tables meet real replicas.

func key(i int) []byte { return ids.UserKey(fmt.Appendf(nil, "/registry/pods/%06d", i)) }

// fullTable has a key of one MiB in each bucket.
func fullTable(buckets int) *Table {
	u := NewBuilder(ids.UserSpace)
	for i := range buckets {
		u.Add(key(i), 2, 1<<20, false)
	}
	return u.Table()
}

// TestSaveCost: what a batch writes does not depend on the size of the table.
func TestSaveCost(t *testing.T) {
	for _, buckets := range []int{1, 20, 2000} {
		const batches = 10_000
		table, written := fullTable(buckets), 0
		for i := range batches {
			table.Add(key(i*7%buckets), Write{Revision: ids.Revision(3 + i), Keys: 1, Bytes: 100})
			trailer := table.Save(nil, false, func(_ uint64, record []byte) { written += len(record) })
			written += len(trailer)
		}
		if written > 80*batches {
			t.Errorf("%d buckets: %d bytes per batch", buckets, written/batches)
		}
	}
}

// checkpointBytes appends some MiB to a table, and returns the size of the records that this writes.
func checkpointBytes(buckets, mib int) (written int) {
	table := fullTable(buckets)
	table.Save(nil, false, func(uint64, []byte) {})
	for last := buckets; last < buckets+mib; last++ {
		table.Add(key(last), Write{Revision: 3, Keys: 1, Bytes: 1 << 20})
		if s := table.BeginScan(); s != nil {
			for i := buckets - 2; i <= last; i++ {
				if s.Span().Contains(key(i)) {
					s.Add(key(i), 3, 1<<20, false)
				}
			}
			table.EndScan(s, true)
		}
		table.Save(nil, false, func(_ uint64, record []byte) { written += len(record) })
	}
	return written
}

// TestGrowthCost: growth costs a table of 32 GiB no more than one of 4 GiB.
func TestGrowthCost(t *testing.T) {
	small, large := checkpointBytes(4<<10, 200), checkpointBytes(32<<10, 200)
	t.Logf("200 MiB of growth write %d bytes at 4 GiB, and %d at 32 GiB", small, large)
	if small == 0 || large > small {
		t.Error("a large table writes more")
	}
}

// TestLoadMalformed: damaged records give a usable table, and missing ones an unknown table.
func TestLoadMalformed(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 1))
	for range 2000 {
		table, records := fullTable(10), make([][]byte, 3) // the last is the trailer
		for i := range 8 {
			table.Add(key(i), Write{Revision: 3, Bytes: 1})
			records[2] = table.Save(nil, false, func(n uint64, record []byte) { records[n] = bytes.Clone(record) })
		}
		victim, missing := rng.IntN(3), rng.IntN(10) == 0
		if records[victim][rng.IntN(len(records[victim]))] = byte(rng.Uint32()); missing {
			records[victim] = nil
		}
		got, err := Load(ids.UserSpace, records[2], func(n uint64) ([]byte, error) {
			if n > 1 {
				return nil, nil
			}
			return records[n], nil
		})
		if err != nil {
			t.Fatal(err)
		}
		if _, known := got.Total(); known && missing {
			t.Fatalf("the table is known without record %d", victim)
		}
		got.Split(key(5)).Plan(ids.Span{Start: key(6), End: key(8)}, 2, 0)
	}
}

// TestHotKeyScans: the history of one key cannot be divided, so it is scanned only when it has doubled.
func TestHotKeyScans(t *testing.T) {
	table, scans := fullTable(1), 0
	for size := 2; size <= 1000; size++ {
		table.Add(key(0), Write{Revision: 3, Bytes: 1 << 20})
		if s := table.BeginScan(); s != nil {
			s.Add(key(0), 3, size<<20, false)
			table.EndScan(s, true)
			scans++
		}
	}
	if scans == 0 || scans > 10 {
		t.Errorf("%d scans", scans)
	}
}

// TestBucketsFollowData: a queue leaves no empty buckets behind.
func TestBucketsFollowData(t *testing.T) {
	table := fullTable(100)
	end := table.Collect(0, 4)
	for i := range 99 {
		table.Add(key(i), Write{Revision: 3, Keys: -1, Bytes: 30})
		table.Freed(key(i), 1<<20+30)
	}
	if end(); len(table.buckets) != 2 {
		t.Errorf("%d buckets", len(table.buckets))
	}
}

// TestRefine: a size that an interrupted collection has left uncertain is scanned on request, after the collection.
func TestRefine(t *testing.T) {
	table := fullTable(10)
	table.Resume(2, 5)
	if table.Refine(ids.UserSpace); table.Due() {
		t.Fatal("a scan is due before the collection")
	}
	table.Save(nil, false, func(uint64, []byte) {})
	span := ids.Span{Start: key(3), End: key(5)}
	table.Refine(span)
	if s := table.BeginScan(); s == nil || s.Span().String() != span.String() {
		t.Errorf("the scan is %+v, want one of %v", s, span)
	}
}

func BenchmarkApply(b *testing.B) {
	table, keys, buf := fullTable(256), make([][]byte, 256), []byte(nil)
	for i := range keys {
		keys[i] = key(i * 37 % 256)
	}
	b.ReportAllocs()
	for i := 0; b.Loop(); i++ {
		table.Add(keys[i%256], Write{Revision: ids.Revision(3 + i), Keys: 1, Bytes: 100})
		buf = table.Save(buf[:0], false, func(uint64, []byte) {})
	}
}

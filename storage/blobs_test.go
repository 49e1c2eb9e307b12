package storage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

func incompressible(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{}).Read(b)
	return b
}

// blobsOnDisk returns the paths and the total size of the blob files.
func blobsOnDisk(f vfs.FS) (paths []string, size int64) {
	for _, name := range must(f.List("data")) {
		if info, err := f.Stat("data/" + name); err == nil && isBlob(name) {
			paths, size = append(paths, "data/"+name), size+info.Size()
		}
	}
	slices.Sort(paths)
	return paths, size
}

// TestSeparationWaitsForTheUpgrade: until SeparateValues, the directory has the format of earlier releases.
// Afterwards old and new values are readable, also after a restart.
func TestSeparationWaitsForTheUpgrade(t *testing.T) {
	f, value := vfs.NewMem(), incompressible(8<<10)
	e := openTest(t, f)
	expect := func(format uint64, separated int64) {
		t.Helper()
		check(t, compactAll(e))
		stored, _, _ := e.GetNodeValue(formatName)
		found, _ := binary.Uvarint(stored)
		if got := int64(e.db.Metrics().BlobFiles.ValueSize) / int64(len(value)); found != format || got != separated {
			t.Fatalf("format %d with %d separated values, want %d with %d", found, got, format, separated)
		}
		check(t, e.Close())
		e = openTest(t, f)
	}
	writeKeys(t, e, 0, 10, 1, value)
	expect(formatInline, 0)
	check(t, e.SeparateValues())
	expect(formatBlobs, 0)
	writeKeys(t, e, 10, 20, 2, value)
	expect(formatBlobs, 10)
	defer e.Close()
	v := e.View()
	defer v.Close()
	for i := range 20 {
		if got, _, err := v.Get(benchKey(nil, i), 2, ScanOptions{}); err != nil || !bytes.Equal(got.Value, value) {
			t.Fatalf("key %d: %d bytes, %v", i, len(got.Value), err)
		}
	}
}

// TestSmallValuesWaitForTheUpgrade: values below 4 KiB stay in tables until SeparateSmallValues, which a restart keeps.
func TestSmallValuesWaitForTheUpgrade(t *testing.T) {
	f, value := vfs.NewMem(), incompressible(smallBlobValueBytes.Get())
	e := openTest(t, f)
	defer func() { check(t, e.Close()) }()
	writeAndCount := func(rev ids.Revision) int {
		check(t, e.Close())
		e = openTest(t, f)
		writeKeys(t, e, 0, 10, rev, value)
		writeKeys(t, e, 10, 20, rev, value[:len(value)/2])
		check(t, e.Flush())
		return int(e.db.Metrics().BlobFiles.ValueSize) / len(value)
	}
	check(t, e.Format.EnableLinks())
	if separated := writeAndCount(1); separated != 0 {
		t.Errorf("%d values were separated before the upgrade was finished", separated)
	}
	check(t, e.Format.SeparateSmallValues())
	if separated := writeAndCount(2); separated != 10 {
		t.Errorf("%d values were separated after the upgrade, want 10", separated)
	}
}

// TestLargeValuesAreSkipped: compactions do not copy them, and counts, sizes and GC do not load them.
func TestLargeValuesAreSkipped(t *testing.T) {
	inBubble(t, func(t *testing.T, e *Engine) {
		check(t, e.SeparateValues())
		const keys, size = 100, 16 << 10
		for rev := range ids.Revision(4) {
			writeKeys(t, e, 0, keys, rev+1, incompressible(size))
			check(t, compactAll(e))
		}
		if m := e.Metrics(); m.CompactedBytes > keys*size/10 || m.FlushedBytes < 4*keys*size {
			t.Errorf("%d bytes flushed and %d compacted", m.FlushedBytes, m.CompactedBytes)
		}
		before := e.Metrics()
		v := e.View()
		defer v.Close()
		total := 0
		check(t, v.KeySizes(ids.UserSpace, func(_ []byte, bytes int) bool { total += bytes; return true }))
		n, removed := must(v.Count(ids.UserSpace, 4)), must(e.GC(t.Context(), ids.UserSpace, 0, 1))
		loaded := e.Metrics().CacheBytes - before.CacheBytes
		if n != keys || total < 4*keys*size || removed != 0 || loaded > keys*size/10 {
			t.Errorf("%d keys of %d bytes, %d removed, %d bytes loaded", n, total, removed, loaded)
		}
	})
}

// TestBlobGarbageIsFreed: a few live values do not keep a blob file of collected ones on the disk.
func TestBlobGarbageIsFreed(t *testing.T) {
	inBubble(t, func(t *testing.T, e *Engine) {
		check(t, e.SeparateValues())
		const size = 16 << 10
		writeKeys(t, e, 0, 1000, 1, incompressible(size))
		check(t, compactAll(e))
		deleteEach := func(rev ids.Revision, deleted func(i int) bool) {
			for i := range 1000 {
				if deleted(i) {
					writeKeys(t, e, i, i+1, rev, nil)
				}
			}
			must(e.GC(t.Context(), ids.UserSpace, 0, rev+1))
		}
		deleteEach(2, func(i int) bool { return i%10 != 0 })
		time.Sleep(time.Minute)
		if _, got := blobsOnDisk(e.fs); got > 100*size+1<<20 {
			t.Errorf("in the background: %d bytes for 100 values\n%s", got, e.Levels())
		}
		deleteEach(4, func(i int) bool { return i%100 == 0 })
		check(t, e.Compact(t.Context()))
		time.Sleep(time.Minute)
		total, inUse := e.Size()
		if _, got := blobsOnDisk(e.fs); got > 91*size || total > 92*size || inUse < 90*size {
			t.Errorf("after Compact: %d bytes for 90 values; size %d, %d in use", got, total, inUse)
		}
	})
}

// TestBlobsAgainstModel mixes writes with everything that moves or drops separated values.
//
//longtest:search -storage.runs=3
func TestBlobsAgainstModel(t *testing.T) {
	rnd := newRand(t)
	for range *modelRuns {
		f, m := vfs.NewMem(), mvccModel{}
		e := openTest(t, f)
		s := testState(7, userSpan("\x01", "b"))
		commit(t, e, true, func(b *Batch) { b.CreateRange(s) })
		floor := ids.Revision(0)
		for rev := ids.Revision(1); rev <= 1500; rev++ {
			if m.write(t, rnd, e, ids.UserSpace, rev); rev == 100 {
				check(t, e.SeparateValues())
			} else if rev == 800 {
				check(t, e.Format.SeparateSmallValues())
			}
			if rev%50 != 0 {
				continue
			}
			switch check(t, e.Flush()); rnd.IntN(5) {
			case 0:
				must(e.GC(t.Context(), ids.UserSpace, floor, rev-20))
				floor = rev - 20
				m.gc(ids.UserSpace, floor)
			case 1:
				check(t, rewriteUserKeys(e))
			case 2:
				check(t, e.Compact(t.Context()))
			case 3: // its own snapshot, which excises a part of the tables
				in := must(e.NewImport(7, s.Descriptor.Span))
				in.smallMax = 0
				check(t, e.Export(t.Context(), s, in.Add))
				check(t, in.Finish(s, nil))
			case 4:
				check(t, e.Close())
				e = openTest(t, f)
			}
			if err := m.compare(rnd, e, rev); err != nil {
				t.Fatalf("revision %d: %.2000v", rev, err)
			}
		}
		if paths, _ := blobsOnDisk(f); len(paths) == 0 {
			t.Error("no value was separated")
		}
		check(t, e.Close())
	}
}

// TestCorruptBlobFile: damage is reported at startup or by the read that meets it, and stays reported.
// Salvage reads what is intact, unless the file cannot be trusted at all.
func TestCorruptBlobFile(t *testing.T) {
	flip := func(share float64) func(own, other []byte) []byte {
		return func(own, _ []byte) []byte { own[int(share*float64(len(own)-1))] ^= 1; return own }
	}
	for name, c := range map[string]struct {
		damage              func(own, other []byte) []byte // nil result: the file is deleted
		atStartup, salvaged bool
	}{
		"missing":      {func(_, _ []byte) []byte { return nil }, true, false},
		"truncated":    {func(own, _ []byte) []byte { return own[:len(own)/2] }, true, false},
		"replaced":     {func(_, other []byte) []byte { return other }, true, false},
		"first block":  {flip(0), true, true},
		"middle block": {flip(0.5), false, true},
	} {
		t.Run(name, func(t *testing.T) {
			f := vfs.NewMem()
			e := must(Open(Config{Dir: "data", FS: f}))
			check(t, e.SeparateValues())
			for i := range 2 {
				writeKeys(t, e, 10*i, 10*i+10, 1, incompressible(8<<10 + i)[i:])
				check(t, e.Flush())
			}
			check(t, e.Close())
			paths, _ := blobsOnDisk(f)
			if content := c.damage(must(readFile(f, paths[0])), must(readFile(f, paths[1]))); content == nil {
				check(t, f.Remove(paths[0]))
			} else {
				check(t, replaceFile(f, "data", f.PathBase(paths[0]), bytes.NewReader(content)))
			}
			read := func(span ids.Span) (opened bool, err error) {
				e, err := Open(testConfig(f))
				if err != nil {
					return false, err
				}
				defer e.Close()
				v := e.View()
				defer v.Close()
				return true, v.Scan(span, 1, ScanOptions{}, func([]byte, *Version) bool { return true })
			}
			for attempt := range 2 {
				opened, err := read(ids.UserSpace)
				if corrupt := new(CorruptError); !errors.As(err, &corrupt) || opened != (attempt == 0 && !c.atStartup) {
					t.Fatalf("attempt %d: opened %v, %v", attempt, opened, err)
				}
			}
			_, err := PrepareSalvage(f, "data")
			if err == nil {
				_, err = read(ids.Span{Start: benchKey(nil, 8), End: ids.UserSpace.End})
			}
			if (err == nil) != c.salvaged {
				t.Errorf("salvage: %v", err)
			}
		})
	}
}

package storage

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/pontoon-kv/pontoon/internal/sys/fsync"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/storage/storagetest"
)

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func isCorrupt(err error) bool { return errors.As(err, new(*CorruptError)) }

// numbered is the value of the node-local key i.
func numbered(i int) []byte { return fmt.Appendf(nil, "VALUE-%04d", i) }

// writeNumbered stores the keys [from, to), each with a sync.
func writeNumbered(t testing.TB, e *Engine, from, to int) {
	t.Helper()
	for i := from; i < to; i++ {
		check(t, e.SetNodeValue(fmt.Sprint(i), numbered(i)))
	}
}

// countNumbered opens an engine and returns how many keys it has. They must be a prefix of those written.
func countNumbered(t testing.TB, f vfs.FS) (n int, err error) {
	t.Helper()
	e, err := Open(testConfig(f))
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, e.Close()) }()
	for i := range 100 {
		v, ok, err := e.GetNodeValue(fmt.Sprint(i))
		if err != nil {
			return 0, err
		}
		if ok && (i != n || !bytes.Equal(v, numbered(i))) {
			t.Fatalf("key %d is %q, after %d keys", i, v, n)
		}
		if ok {
			n++
		}
	}
	return n, nil
}

// stoppedEngines returns an engine with 20 keys in tables and 20 in the WAL, killed and cleanly stopped.
func stoppedEngines(t *testing.T) map[string]*storagetest.CrashFS {
	f := storagetest.NewCrashFS(nil)
	e := openTest(t, f)
	writeNumbered(t, e, 0, 20)
	check(t, e.Flush())
	// A background compaction of the new table could leave an unsynced record in the killed engine's MANIFEST.
	check(t, e.db.Compact(t.Context(), []byte{0}, []byte{0xff, 0}, false))
	writeNumbered(t, e, 20, 40)
	killed := clone(f)
	check(t, e.Close())
	return map[string]*storagetest.CrashFS{"killed": killed, "stopped": f}
}

func clone(f *storagetest.CrashFS) *storagetest.CrashFS {
	return f.Crash(100, rand.New(rand.NewPCG(1, 1)))
}

// newest returns the name and content of the last file of a kind.
func newest(f vfs.FS, kind func(string) bool) (string, []byte) {
	name := slices.Max(slices.DeleteFunc(must(f.List("data")), func(name string) bool { return !kind(name) }))
	return name, must(readFile(f, "data/"+name))
}

func overwrite(t testing.TB, f vfs.FS, name string, content []byte) {
	t.Helper()
	// Under the race detector, Pebble's in-memory files scramble the buffer that they are given.
	check(t, replaceFile(f, "data", name, bytes.NewReader(slices.Clone(content))))
}

func flipped(b []byte, at int) []byte {
	b = slices.Clone(b)
	b[at] ^= 1 << (at % 8)
	return b
}

// TestSyncedTail flips, and truncates at, every byte of the last records, which Pebble takes for a torn write.
func TestSyncedTail(t *testing.T) {
	longtest.Skip(t)
	for how, stopped := range stoppedEngines(t) {
		for _, kind := range []func(string) bool{isWAL, isManifest} {
			name, content := newest(stopped, kind)
			wantCorrupt := func(f vfs.FS, what string) {
				if n, err := countNumbered(t, f); !isCorrupt(err) || !strings.Contains(err.Error(), name) {
					t.Errorf("%s, %s %s: %d keys, %v", how, name, what, n, err)
				}
			}
			f := clone(stopped)
			for at := max(len(content)-150, 0); at < len(content); at++ {
				overwrite(t, f, name, flipped(content, at))
				wantCorrupt(f, fmt.Sprint("flipped at ", at))
				overwrite(t, f, name, content[:at])
				wantCorrupt(f, fmt.Sprint("truncated at ", at))
			}
			check(t, f.Remove("data/"+name))
			wantCorrupt(f, "deleted")
			overwrite(t, f, name, content)
			if n, err := countNumbered(t, f); n != 40 || err != nil {
				t.Errorf("%s, with %s restored: %d keys, %v", how, name, n, err)
			}
		}
	}
}

// TestWithoutChecksumFile covers directories of earlier releases: later records prove the corruption.
func TestWithoutChecksumFile(t *testing.T) {
	stopped := stoppedEngines(t)["killed"]
	check(t, errors.Join(stopped.Remove("data/"+sumsName), fsync.Dir(stopped, "data")))
	if n, err := countNumbered(t, clone(stopped)); n != 40 || err != nil {
		t.Fatal(n, err)
	}
	f := clone(stopped)
	name, content := newest(f, isWAL)
	// Pebble advances its sync offset after it acknowledges a write, so the last record may not prove that 38 was synced.
	overwrite(t, f, name, flipped(content, bytes.Index(content, numbered(37))))
	if n, err := countNumbered(t, f); !isCorrupt(err) {
		t.Errorf("WAL: %d keys, %v", n, err)
	}
	f = clone(stopped)
	name, content = newest(f, isManifest)
	overwrite(t, f, name, flipped(content, 10))
	if n, err := countNumbered(t, f); !isCorrupt(err) || !strings.Contains(err.Error(), "later writes") {
		t.Errorf("MANIFEST: %d keys, %v", n, err)
	}
}

// TestFirstWAL: Pebble writes the first WAL of an engine in an older format, without sync offsets.
func TestFirstWAL(t *testing.T) {
	stopped := storagetest.NewCrashFS(nil)
	e := openTest(t, stopped)
	writeNumbered(t, e, 0, 40)
	check(t, e.Close())
	name, content := newest(stopped, isWAL)
	for _, checksums := range []bool{true, false} {
		f := clone(stopped)
		if !checksums {
			check(t, f.Remove("data/"+sumsName))
		}
		overwrite(t, f, name, flipped(content, bytes.Index(content, numbered(30))))
		if n, err := countNumbered(t, f); !isCorrupt(err) {
			t.Errorf("checksum file %v: %d keys, %v", checksums, n, err)
		}
		must(PrepareSalvage(f, "data"))
		if n, err := countNumbered(t, f); n != 30 || err != nil {
			t.Errorf("checksum file %v, salvaged: %d keys, %v", checksums, n, err)
		}
	}
	// A sector that is unwritten from any point on is a torn write, even if later sectors were written.
	check(t, errors.Join(stopped.Remove("data/"+sumsName), fsync.Dir(stopped, "data")))
	for at := sectorBytes; at < 2*sectorBytes; at += 7 {
		f, torn := clone(stopped), slices.Clone(content)
		clear(torn[at : 2*sectorBytes])
		overwrite(t, f, name, torn)
		if _, err := countNumbered(t, f); err != nil {
			t.Errorf("torn at %d: %v", at, err)
		}
	}
}

// TestRollbackAndUpgrade lets plain Pebble run in between, which leaves the checksum file behind.
func TestRollbackAndUpgrade(t *testing.T) {
	for how, f := range stoppedEngines(t) {
		e := openTest(t, vfs.NewMem())
		opts := optionsOf(e).Clone()
		check(t, e.Close())
		opts.FS, opts.Lock, opts.EventListener, opts.Experimental.CompactionScheduler = f, nil, nil, nil
		db := must(pebble.Open("data", opts))
		check(t, db.Set(appendNodeKey(nil, "40"), numbered(40), pebble.Sync))
		check(t, errors.Join(db.Compact(context.Background(), []byte{0}, []byte{0xff, 0}, false), db.Close()))
		if n, err := countNumbered(t, f); n != 41 || err != nil {
			t.Errorf("%s: %d keys, %v", how, n, err)
		}
	}
}

// TestReplacedTable substitutes a valid table of the same size.
func TestReplacedTable(t *testing.T) {
	var disks [2]vfs.FS
	for i := range disks {
		disks[i] = vfs.NewMem()
		e := openTest(t, disks[i])
		check(t, errors.Join(e.SetNodeValue("0", numbered(i)), e.Flush(), e.Close()))
	}
	name, mine := newest(disks[0], isTable)
	_, other := newest(disks[1], isTable)
	if len(mine) != len(other) {
		t.Fatalf("the tables have %d and %d bytes", len(mine), len(other))
	}
	overwrite(t, disks[0], name, other)
	if _, err := countNumbered(t, disks[0]); !isCorrupt(err) {
		t.Error(err)
	}
	if _, err := PrepareSalvage(disks[0], "data"); !isCorrupt(err) {
		t.Errorf("salvage: %v", err)
	}
	// A flipped bit fails the same check, but cannot be mistaken for data.
	overwrite(t, disks[0], name, flipped(mine, 20))
	if damage, err := PrepareSalvage(disks[0], "data"); !strings.Contains(damage, name) || err != nil {
		t.Errorf("salvage after a flip: %q, %v", damage, err)
	}
}

// TestCorruptTableIsRemembered flips a bit that Open does not read. A read or a compaction finds it.
func TestCorruptTableIsRemembered(t *testing.T) {
	read := func(e *Engine) error {
		v := e.View()
		defer v.Close()
		_, err := v.Count(userSpan("0", ""), 9)
		return err
	}
	for how, find := range map[string]func(*Engine) error{
		"read": read,
		"compaction": func(e *Engine) error {
			put(t, e, "50", 3, nil)
			return compactAll(e)
		},
	} {
		f := storagetest.NewCrashFS(nil)
		e := openTest(t, f)
		random, value := rand.NewChaCha8([32]byte{}), make([]byte, 1000)
		for i := range 100 {
			_, _ = random.Read(value)
			put(t, e, fmt.Sprint(i), 2, value)
		}
		check(t, e.Flush())
		check(t, e.Close())
		name, content := newest(f, func(name string) bool {
			return isTable(name) && must(f.Stat("data/"+name)).Size() > 4*tableSampleBytes
		})
		overwrite(t, f, name, flipped(content, len(content)/2))
		cfg, crashed := testConfig(f), make(chan vfs.FS, 1)
		cfg.OnFatal = func(error) { crashed <- f.Crash(0, nil) }
		e = must(Open(cfg))
		if err := find(e); !isCorrupt(err) || !isCorrupt(e.Close()) {
			t.Fatalf("%s: %v", how, err)
		}
		after := <-crashed
		if _, err := Open(testConfig(after)); !isCorrupt(err) || !strings.Contains(err.Error(), name) {
			t.Errorf("%s, next start: %v", how, err)
		}
		if damage, err := PrepareSalvage(after, "data"); !strings.Contains(damage, name) || err != nil {
			t.Errorf("%s, salvage: %q, %v", how, damage, err)
		}
		e = openTest(t, after)
		if !isCorrupt(read(e)) || !isCorrupt(e.Close()) {
			t.Errorf("%s: salvage reads the corrupt block", how)
		}
	}
}

// TestReadErrorIsNotCorruption fails each read of a start in turn.
func TestReadErrorIsNotCorruption(t *testing.T) {
	stopped := stoppedEngines(t)["killed"]
	for at := int64(1); ; at++ {
		f := clone(stopped)
		var reads atomic.Int64
		n, err := countNumbered(t, errorfs.Wrap(f, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind.ReadOrWrite() == errorfs.OpIsRead && reads.Add(1) == at {
				return syscall.EIO
			}
			return nil
		})))
		if isCorrupt(err) || err == nil && n != 40 {
			t.Errorf("read %d fails: %d keys, %v", at, n, err)
		}
		if n, err := countNumbered(t, clone(f)); n != 40 || err != nil {
			t.Errorf("after read %d has failed: %d keys, %v", at, n, err)
		}
		if reads.Load() < at {
			return
		}
	}
}

func TestPrepareSalvage(t *testing.T) {
	stopped := stoppedEngines(t)["killed"]
	wal, content := newest(stopped, isWAL)
	at := bytes.Index(content, numbered(30))
	for what, c := range map[string]struct {
		damage func(f vfs.FS)
		keys   int
	}{
		"intact":    {func(vfs.FS) {}, 40},
		"flipped":   {func(f vfs.FS) { overwrite(t, f, wal, flipped(content, at)) }, 30},
		"truncated": {func(f vfs.FS) { overwrite(t, f, wal, content[:at]) }, 30},
		"deleted":   {func(f vfs.FS) { check(t, f.Remove("data/"+wal)) }, 20},
		"checksums": {func(f vfs.FS) { overwrite(t, f, sumsName, nil) }, 40},
	} {
		f := clone(stopped)
		c.damage(f)
		if damage, err := PrepareSalvage(f, "data"); err != nil || (damage == "") != (what == "intact") {
			t.Errorf("%s: %q, %v", what, damage, err)
		}
		if n, err := countNumbered(t, f); n != c.keys || err != nil {
			t.Errorf("%s: %d keys, want %d: %v", what, n, c.keys, err)
		}
	}
	name, content := newest(stopped, isManifest)
	overwrite(t, stopped, name, content[:len(content)-1])
	if _, err := PrepareSalvage(stopped, "data"); !isCorrupt(err) {
		t.Errorf("with a truncated MANIFEST: %v", err)
	}
}

// TestSalvageLeavesNoGap corrupts the older of two live WALs. The newer one must not be replayed.
func TestSalvageLeavesNoGap(t *testing.T) {
	f, flush := storagetest.NewCrashFS(nil), make(chan struct{})
	e := openTest(t, errorfs.Wrap(f, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpCreate && isTable(op.Path) {
			<-flush
		}
		return nil
	})))
	writeNumbered(t, e, 0, 20)
	wal, _ := newest(f, isWAL)
	must(e.db.AsyncFlush())
	writeNumbered(t, e, 20, 40)
	killed := clone(f)
	close(flush)
	check(t, e.Close())
	content := must(readFile(killed, "data/"+wal))
	overwrite(t, killed, wal, flipped(content, bytes.Index(content, numbered(10))))
	must(PrepareSalvage(killed, "data"))
	if n, err := countNumbered(t, killed); n != 10 || err != nil {
		t.Error(n, err)
	}
}

package storage

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/storagetest"
	"github.com/prometheus/client_golang/prometheus"
	"go.etcd.io/raft/v3/raftpb"
)

func TestOpenLocked(t *testing.T) {
	for name, fs := range map[string]vfs.FS{"memory": vfs.NewMem(), "disk": vfs.Default} {
		cfg := testConfig(fs)
		if name == "disk" {
			cfg.Dir = fs.PathJoin(t.TempDir(), "a", "b")
		}
		e, err := Open(cfg)
		if err != nil {
			t.Fatal(err)
		}
		_, err = Open(cfg)
		var locked *LockedError
		if !errors.As(err, &locked) || !strings.Contains(err.Error(), cfg.Dir) {
			t.Errorf("%s: second open: %v", name, err)
		}
		b := e.NewBatch()
		b.SetApplied(3, Applied{})
		if err := errors.Join(e.Close(), e.Close()); err != nil {
			t.Error(err)
		}
		if err := b.Commit(true); !errors.Is(err, ErrClosed) || e.Err() != nil {
			t.Errorf("commit to a closed engine: %v, %v", err, e.Err())
		}
		b.Close()
		e, err = Open(cfg)
		if err != nil {
			t.Fatal(err)
		}
		if err := e.Close(); err != nil {
			t.Error(err)
		}
	}
}

func TestOpenNewerFormat(t *testing.T) {
	fs := vfs.NewMem()
	e := openTest(t, fs)
	if err := e.SetNodeValue(formatName, binary.AppendUvarint(nil, formatVersion+1)); err != nil {
		t.Fatal(err)
	}
	if err := e.Close(); err != nil {
		t.Fatal(err)
	}
	_, err := Open(testConfig(fs))
	var format *FormatError
	if !errors.As(err, &format) || format.Found != formatVersion+1 {
		t.Fatal(err)
	}
	// The version of Pebble's own format is in the name of a marker file.
	names := must(fs.List("data"))
	for _, name := range names {
		if strings.HasPrefix(name, "marker.format-version.") {
			if err := fs.Rename("data/"+name, "data/marker.format-version.999999.999"); err != nil {
				t.Fatal(err)
			}
		}
	}
	if _, err := Open(testConfig(fs)); !errors.As(err, &format) {
		t.Errorf("newer Pebble format: %v", err)
	}
}

// TestOpenDamaged deletes or damages single files.
func TestOpenDamaged(t *testing.T) {
	for _, prefix := range []string{"marker.manifest", "MANIFEST", "0000"} {
		fs := vfs.NewMem()
		e := openTest(t, fs)
		for i := range 100 {
			put(t, e, fmt.Sprint(i), 2, make([]byte, 1000))
		}
		if err := errors.Join(e.Flush(), e.Close()); err != nil {
			t.Fatal(err)
		}
		for _, name := range must(fs.List("data")) {
			if strings.HasPrefix(name, prefix) && !strings.HasSuffix(name, ".log") {
				if err := fs.Remove("data/" + name); err != nil {
					t.Fatal(err)
				}
			}
		}
		_, err := Open(testConfig(fs))
		var damaged *CorruptError
		if !errors.As(err, &damaged) || !strings.Contains(err.Error(), "data") {
			t.Errorf("without %s*: %v", prefix, err)
		}
	}
}

// TestCorruptBlock damages a table of a running engine. The read must fail with a corruption error, nothing
// may panic, and OnFatal must be called.
func TestCorruptBlock(t *testing.T) {
	fs := vfs.NewMem()
	e := openTest(t, fs)
	random := rand.NewChaCha8([32]byte{})
	for i := range 1000 {
		value := make([]byte, 100) // incompressible, because Open verifies small tables completely
		_, _ = random.Read(value)
		put(t, e, fmt.Sprintf("%04d", i), 2, value)
	}
	if err := errors.Join(e.Flush(), e.Close()); err != nil {
		t.Fatal(err)
	}
	size := func(name string) int64 { return must(fs.Stat("data/" + name)).Size() }
	noTable := func(name string) bool { return !strings.HasSuffix(name, ".sst") }
	tables := slices.DeleteFunc(must(fs.List("data")), noTable)
	largest := slices.MaxFunc(tables, func(a, b string) int { return cmp.Compare(size(a), size(b)) })
	f := must(fs.OpenReadWrite("data/"+largest, vfs.WriteCategoryUnspecified)) // Open reads the others
	if _, err := f.WriteAt([]byte("spoiled"), size(largest)/2); err != nil {
		t.Fatal(err)
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
	var fatal atomic.Int32
	cfg := testConfig(fs)
	cfg.OnFatal = func(error) { fatal.Add(1) }
	e = must(Open(cfg))
	defer e.Close()
	v := e.View()
	defer v.Close()
	_, err := v.Count(ids.UserSpace, 9)
	if _, ok := errors.AsType[*CorruptError](err); !ok {
		t.Errorf("count over a spoiled block: %v", err)
	}
	if fatal.Load() != 1 || e.Err() == nil {
		t.Errorf("told %d times, err %v", fatal.Load(), e.Err())
	}
	// An operator reads one of them as the last line of the process.
	for _, err := range []error{err, e.Err()} {
		s := fmt.Sprint(err)
		if !strings.Contains(s, "checksum") || len(s) > 500 || strings.Contains(s, "\n") {
			t.Errorf("not a readable line: %s", s)
		}
	}
}

// TestFailingDisk makes each kind of write fail from some moment on. If a commit reports success, a crash
// must not undo it. Nothing may panic, and OnFatal must be called exactly once.
func TestFailingDisk(t *testing.T) {
	for _, kind := range []errorfs.OpKind{errorfs.OpFileWrite, errorfs.OpFileSync, errorfs.OpFileSyncData} {
		mem := storagetest.NewCrashFS(nil)
		var failing atomic.Bool
		fs := errorfs.Wrap(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if failing.Load() && (op.Kind == kind || op.Kind == errorfs.OpFileSyncData || op.Kind == errorfs.OpFileSync) &&
				strings.HasSuffix(op.Path, ".log") {
				return syscall.ENOSPC
			}
			return nil
		}))
		var fatal atomic.Int32
		cfg := testConfig(fs)
		cfg.OnFatal = func(err error) {
			if !errors.Is(err, ErrNoSpace) {
				t.Errorf("told of %v", err)
			}
			fatal.Add(1)
		}
		e, err := Open(cfg)
		if err != nil {
			t.Fatal(err)
		}
		acked := 0
		for i := range 100 {
			failing.Store(i >= 50)
			b := e.NewBatch()
			b.set(appendNodeKey(nil, fmt.Sprint(i)), []byte("v"))
			err := b.Commit(true)
			b.Close()
			if err == nil {
				acked++
			} else if !errors.Is(err, ErrNoSpace) {
				t.Errorf("commit %d: %v", i, err)
			}
		}
		if acked != 50 || fatal.Load() != 1 {
			t.Errorf("%v: %d acknowledged, told %d times", kind, acked, fatal.Load())
		}
		after := openTest(t, mem.Crash(0, nil))
		for i := range acked {
			if _, ok, err := after.GetNodeValue(fmt.Sprint(i)); !ok || err != nil {
				t.Errorf("acknowledged write %d is gone: %v", i, err)
			}
		}
		if err := after.Close(); err != nil {
			t.Error(err)
		}
		failing.Store(false)
		_ = e.Close() // it may return an error, but must return
	}
}

// TestForeignFiles: if a directory has data files but no manifest, Open must not delete them.
func TestForeignFiles(t *testing.T) {
	fs := vfs.NewMem()
	if err := fs.MkdirAll("data", 0o700); err != nil {
		t.Fatal(err)
	}
	f := must(fs.Create("data/000007.sst", vfs.WriteCategoryUnspecified))
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
	_, err := Open(testConfig(fs))
	if _, ok := errors.AsType[*CorruptError](err); !ok {
		t.Error(err)
	}
	if _, err := fs.Stat("data/000007.sst"); err != nil {
		t.Error("the file was removed")
	}
}

// TestInBubble runs an engine under virtual time twice, and then outside, because engines share Pebble's
// pools.
func TestInBubble(t *testing.T) {
	work := func(t *testing.T, pause time.Duration) {
		reg := prometheus.NewRegistry()
		cfg := testConfig(storagetest.NewCrashFS(nil))
		cfg.Registerer = reg
		e, err := Open(cfg)
		if err != nil {
			t.Fatal(err)
		}
		commit(t, e, true, func(b *Batch) { b.CreateRange(testState(3, ids.UserSpace)) })
		for i := range 2000 {
			rev := ids.Revision(i + 2)
			put(t, e, fmt.Sprint(i%100), rev, make([]byte, 1000))
			if i%100 == 0 {
				commit(t, e, true, func(b *Batch) {
					b.Append(3, []*raftpb.Entry{entry(6, 11+uint64(i), "x")}, 0)
				})
				time.Sleep(pause)
			}
		}
		if _, err := e.GC(context.Background(), ids.UserSpace, 0, 1500); err != nil {
			t.Fatal(err)
		}
		if _, chunks := exportAll(t, e, 3); len(chunks) < 2 {
			t.Errorf("%d chunks", len(chunks))
		}
		if _, err := reg.Gather(); err != nil {
			t.Fatal(err)
		}
		if err := compactAll(e); err != nil {
			t.Fatal(err)
		}
		v := e.View()
		if n, err := v.Count(ids.UserSpace, 1<<40); n != 100 || err != nil {
			t.Fatal(n, err)
		}
		v.Close()
		if err := e.Close(); err != nil {
			t.Fatal(err)
		}
	}
	for range 2 {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			work(t, time.Second)
			if d := time.Since(start); d < 20*time.Second || d > time.Hour {
				t.Errorf("virtual time moved by %v", d)
			}
		})
	}
	work(t, 0)
}

// TestMetrics collects all metrics once, and checks that the latency window drops old values.
func TestMetrics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := openTest(t, vfs.NewMem())
		defer e.Close()
		var w syncWindow
		for i := range 100 {
			w.observe(time.Duration(i+1) * time.Millisecond)
		}
		p50, p99 := w.quantiles()
		if p50 < 45*time.Millisecond || p50 > 57*time.Millisecond || p99 < 95*time.Millisecond || p99 > 115*time.Millisecond {
			t.Errorf("p50 %v p99 %v", p50, p99)
		}
		time.Sleep(2 * syncWindowLength)
		if p50, p99 = w.quantiles(); p50 != 0 || p99 != 0 {
			t.Errorf("old latencies stay: %v %v", p50, p99)
		}
		rnd := newRand(t)
		for i := range 100 {
			value := make([]byte, 1000)
			for n := range value {
				value[n] = byte(rnd.Uint32())
			}
			put(t, e, fmt.Sprintf("k%02d", i), 2, value)
		}
		if err := e.Flush(); err != nil {
			t.Fatal(err)
		}
		m := e.Metrics()
		if m.Flushes == 0 || m.DiskBytes == 0 {
			t.Errorf("%+v", m)
		}
		if total, live := e.Size(); total == 0 || live == 0 || live > total {
			t.Errorf("size %d, live %d", total, live)
		}
		full, err := e.SpanBytes(userSpan("k", "l"))
		if err != nil {
			t.Fatal(err)
		}
		if empty, err := e.SpanBytes(userSpan("m", "n")); empty >= full || err != nil {
			t.Error(empty, full, err)
		}
	})
}

// TestDirectoryOfADeadProcess opens a directory of a process that was killed before it synced anything. After
// that, power fails.
func TestDirectoryOfADeadProcess(t *testing.T) {
	fs := storagetest.NewCrashFS(nil)
	if err := fs.MkdirAll("node/data", 0o700); err != nil {
		t.Fatal(err)
	}
	open := func(fs vfs.FS) *Engine {
		e, err := Open(Config{Dir: "node/data", FS: fs, CacheBytes: 1 << 20, MemTableBytes: 1 << 20})
		if err != nil {
			t.Fatal(err)
		}
		return e
	}
	e := open(fs)
	if err := e.SetNodeValue("name", []byte("value")); err != nil {
		t.Fatal(err)
	}
	clone := fs.Crash(0, nil)
	if err := e.Close(); err != nil {
		t.Fatal(err)
	}
	e = open(clone)
	defer e.Close()
	if v, ok, err := e.GetNodeValue("name"); err != nil || !ok || string(v) != "value" {
		t.Errorf("what was synced is lost: %q, %v, %v", v, ok, err)
	}
}

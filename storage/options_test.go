package storage

import (
	"flag"
	"math/rand/v2"
	"os"
	"runtime"
	"strconv"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

func TestDefaultCompactions(t *testing.T) {
	for _, c := range []struct {
		cache            int64
		processors, want int
	}{{768 << 20, 2, 2}, {768 << 20, 16, 5}, {256 << 20, 64, 2}, {64 << 30, 32, 9}, {64 << 30, 192, 16}} {
		if got := defaultCompactions(c.cache, c.processors); got != c.want {
			t.Errorf("%+v: got %d", c, got)
		}
	}
}

var largeKeys = flag.Int("storage.keys", 1e6, "keys of BenchmarkLargeStore")

// BenchmarkLargeStore reports the memory of an engine with the default cache of a node, after it has listed all
// keys twice and served random reads. It must not grow with -storage.keys once the cache is full.
func BenchmarkLargeStore(b *testing.B) {
	cfg := Config{Dir: b.TempDir(), CacheBytes: 768 << 20}
	load, value := must(NewLoad(cfg)), incompressible(1<<20)
	var key []byte
	for i := range *largeKeys {
		key = benchKey(key, i)
		check(b, load.AddVersion(key, &Version{Mod: 1, Create: 1, Version: 1, Value: value[i*32%len(value):][:32]}))
	}
	must(load.Ingest()).Close()
	check(b, load.Finish(nil, nil))
	e := must(Open(cfg))
	defer e.Close()
	v := e.View()
	defer v.Close()
	for range 2 {
		check(b, v.Scan(ids.UserSpace, 1, ScanOptions{WithoutValue: true}, func([]byte, *Version) bool { return true }))
	}
	for b.Loop() {
		if _, ok, err := v.Get(benchKey(key, rand.IntN(*largeKeys)), 1, ScanOptions{}); !ok {
			b.Fatal(err)
		}
	}
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	b.ReportMetric(float64(m.HeapAlloc>>20), "heap-MiB")
	status, _ := os.ReadFile("/proc/self/status")
	if _, rest, ok := strings.Cut(string(status), "VmHWM:"); ok {
		b.ReportMetric(must(strconv.ParseFloat(strings.Fields(rest)[0], 64))/1024, "peak-MiB")
	}
}

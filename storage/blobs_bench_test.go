package storage

import (
	"context"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// BenchmarkSeparation compares values in tables with values in blob files. It writes 256 MiB, four versions of
// each key in random order, and reads them through a cache that holds half of the live ones.
func BenchmarkSeparation(b *testing.B) {
	for _, size := range []int{blobValueBytes, 100 << 10} {
		for _, separate := range []bool{false, true} {
			b.Run(fmt.Sprintf("%dKiB/separate=%v", size>>10, separate), func(b *testing.B) {
				e := must(Open(Config{Dir: b.TempDir(), CacheBytes: 64 << 20, MemTableBytes: 16 << 20}))
				defer e.Close()
				e.filling.run = func(context.Context) {}
				if separate {
					check(b, e.SeparateValues())
				}
				keys, value := 64<<20/size, incompressible(size)
				for i := range value {
					value[i] *= byte(i / 32 % 2)
				}
				for n := range 4 * keys {
					i := n * 7919 % keys
					writeKeys(b, e, i, i+1, ids.Revision(n+1), value)
				}
				check(b, e.Flush())
				for e.Metrics().CompactionsRunning > 0 {
					time.Sleep(50 * time.Millisecond)
				}
				benchmarkReads(b, e, keys)
			})
		}
	}
}

func benchmarkReads(b *testing.B, e *Engine, keys int) {
	all := func([]byte, *Version) bool { return true }
	for _, c := range []struct {
		name string
		read func(v *View)
	}{
		{"get", func(v *View) { _, _, _ = v.Get(benchKey(nil, rand.IntN(keys)), 1<<50, ScanOptions{}) }},
		{"count", func(v *View) { must(v.Count(ids.UserSpace, 1<<50)) }},
		{"list", func(v *View) { check(b, v.Scan(ids.UserSpace, 1<<50, ScanOptions{}, all)) }},
	} {
		b.Run(c.name, func(b *testing.B) {
			for b.Loop() {
				v := e.View()
				c.read(v)
				v.Close()
			}
			m := e.Metrics()
			b.ReportMetric(float64(m.FlushedBytes+m.CompactedBytes)/float64(m.FlushedBytes), "write-amp")
		})
	}
}

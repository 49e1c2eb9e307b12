package storage

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// BenchmarkBytesPerKey measures the figures of the manual's section on sizing. Keys have 48 bytes, of which 16 are random
// digits, and half of each value is incompressible.
func BenchmarkBytesPerKey(b *testing.B) {
	const keys = 100_000
	for _, size := range []int{100, 1000} {
		b.Run(fmt.Sprint("value=", size), func(b *testing.B) {
			cfg := Config{Dir: b.TempDir()}
			load, noise, value := must(NewLoad(cfg)), incompressible(1<<20), make([]byte, size)
			for i := range keys {
				key := fmt.Appendf(nil, "/registry/objects/%06d/%06d-%016x", i/1000, i%1000, rand.Uint64())
				copy(value[:size/2], noise[rand.IntN(len(noise)-size):])
				rev := 2 + ids.Revision(rand.IntN(1e9))
				check(b, load.AddVersion(ids.UserKey(key), &Version{Mod: rev, Create: rev / 2, Version: 2, Value: value}))
			}
			must(load.Ingest()).Close()
			check(b, load.Finish(nil, nil))
			e := must(Open(cfg))
			defer e.Close()
			var data, index, filter uint64
			for b.Loop() {
				data, index, filter = 0, 0, 0
				for _, level := range must(e.db.SSTables(pebble.WithProperties())) {
					for _, t := range level {
						p := t.Properties
						data, index, filter = data+p.DataSize, index+p.IndexSize, filter+p.FilterSize
					}
				}
			}
			b.ReportMetric(float64(data)/keys, "data-B/key")
			b.ReportMetric(float64(index)/keys, "index-B/key")
			b.ReportMetric(float64(filter)/keys, "filter-B/key")
		})
	}
}

package servercmd

import (
	"strings"
	"testing"
)

func TestScaleToMachine(t *testing.T) {
	for _, tc := range []struct {
		flags      string
		processors int
		want       [3]int64 // MiB of cache, memtable and snapshot rate
	}{
		{"--memory-limit=0", 2, [3]int64{768, 64, 32}},
		{"--memory-limit=6GiB", 8, [3]int64{768, 64, 64}},
		{"--memory-limit=384GiB", 96, [3]int64{94976, 256, 512}},
		{"--memory-limit=384GiB --engine-cache-bytes=805306368 --snapshot-rate=10MiB", 96, [3]int64{768, 64, 10}},
		{"--memory-limit=384GiB --engine-cache-bytes=44GiB --engine-memtable-bytes=128MiB", 64, [3]int64{44 << 10, 128, 512}},
		{"--memory-limit=20GiB --engine-cache-bytes=0x40000000", 16, [3]int64{1024, 64, 128}},
		{"--memory-limit=20GiB --engine-memtable-bytes=1048576", 16, [3]int64{1792, 1, 128}},
	} {
		o := newServerOptions()
		if err := o.command().ParseFlags(strings.Fields(tc.flags)); err != nil {
			t.Fatal(err)
		}
		c := &o.cfg
		scaleToMachine(c, o.flags.Changed, tc.processors)
		if got := [3]int64{c.CacheBytes >> 20, int64(c.MemTableBytes >> 20), c.SnapshotBytesPerSecond >> 20}; got != tc.want {
			t.Errorf("%s with %d processors: %v, want %v", tc.flags, tc.processors, got, tc.want)
		}
	}
}

package space

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

const mib, gib = 1 << 20, 1 << 30

func TestStaging(t *testing.T) {
	for name, test := range map[string]struct {
		disk    Disk
		wantMiB uint64
	}{
		"unknown":                {Disk{}, 0},
		"100 GiB":                {Disk{100 * gib, 100 * gib, 100 * gib}, 9216},
		"32 GiB":                 {Disk{32 * gib, 32 * gib, 32 * gib}, 2252},
		"10 GiB":                 {Disk{10 * gib, 10 * gib, 10 * gib}, 512},
		"10 GiB, at freeMin":     {Disk{10 * gib, 10 * gib, gib}, 512},
		"100 GiB, past freeMin":  {Disk{100 * gib, 100 * gib, 3 * gib}, 2048},
		"100 GiB, full":          {Disk{100 * gib, 100 * gib, 0}, 512},
		"a quota, half used":     {Disk{100 * gib, 10 * gib, 5 * gib}, 4608},
		"a small quota, used up": {Disk{100 * gib, gib, 0}, 102},
		"a quota, a small disk":  {Disk{10 * gib, 8 * gib, 8 * gib}, 512},
	} {
		if got := test.disk.Staging() / mib; got != test.wantMiB {
			t.Errorf("%s: got %d MiB, want %d", name, got, test.wantMiB)
		}
	}
}

// TestRecordIgnoresWavering: free space that keeps returning to a low never raises the record, and rarely rewrites it.
func TestRecordIgnoresWavering(t *testing.T) {
	for seed := range uint64(20) {
		rng := rand.New(rand.NewPCG(seed, 0))
		var recorder Recorder
		var records Records
		var now time.Duration
		update := func(disk Disk) uint64 {
			now += time.Hour
			records = ParseRecords(recorder.Update(now, records, map[ids.NodeID]Disk{1: disk}).Encode())
			return records[1].Bytes
		}
		low := Disk{100 * gib, 100 * gib, 2*gib + rng.Uint64N(4*gib)}
		for hour := range 200 {
			disk := low
			if hour%20 > 0 {
				disk.Free += rng.Uint64N(50 * gib)
			}
			if rng.IntN(10) == 0 && hour%20 > 0 {
				disk = Disk{} // the node is down, and the placement leader is new
				recorder = Recorder{}
			}
			if got := update(disk); got != low.Staging() {
				t.Fatalf("seed %d, hour %d: the record is %d, want %d", seed, hour, got, low.Staging())
			}
		}
		for range 25 {
			update(Disk{100 * gib, 100 * gib, 50 * gib})
		}
		if got := update(Disk{}); got != 9*gib {
			t.Errorf("seed %d: after a day with plenty of space, a node that is down has the record %d", seed, got)
		}
		update(Disk{10 * gib, 10 * gib, 10 * gib})
		if larger := (Disk{32 * gib, 32 * gib, 32 * gib}); update(larger) != larger.Staging() {
			t.Errorf("seed %d: an enlarged disk has the record %v", seed, records)
		}
	}
}

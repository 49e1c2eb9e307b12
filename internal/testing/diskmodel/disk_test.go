package diskmodel

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

func TestModel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ms, pages = time.Millisecond, 1024
		d := New(Options{Speed: Speed{Read: ms, Sync: 2 * ms, IOPS: 1000}, PageCacheBytes: pages / 4 * pageBytes, Attribute: true})
		expect := func(what string, reads int64, took time.Duration, f func()) {
			t.Helper()
			time.Sleep(time.Second)
			before, began := d.Usage(), time.Now()
			f()
			u := d.Usage().Since(before)
			if u.Reads.Ops != reads || time.Since(began) != took || u.Under("readPage") != u.Reads || u.Under("other").Ops != 0 {
				t.Errorf("%s took %v with %v, want %v and %d reads", what, time.Since(began), u, took, reads)
			}
		}
		fs := d.Wrap(vfs.NewMem())
		w, _ := fs.Create("table", vfs.WriteCategoryUnspecified)
		_, _ = w.Write(make([]byte, pages*pageBytes))
		expect("a sync of 16 operations", 0, 16*ms-burst+2*ms, func() { _ = w.Sync() })

		f, _ := fs.Open("table")
		expect("a page that was just written", 0, 0, func() { readPage(f, pages-1) })
		expect("an evicted page, twice", 1, ms, func() { readPage(f, 0); readPage(f, 0) })
		hundred := func() {
			d.DropCache()
			var wg sync.WaitGroup
			for i := range int64(200) {
				wg.Go(func() { readPage(f, i/2) })
			}
			wg.Wait()
		}
		expect("reads beyond the IOPS", 100, 100*ms-burst+ms, hundred)
		d.SetSpeed(Speed{Bandwidth: 500 * pageBytes})
		expect("reads beyond the bandwidth", 100, 200*ms-burst, hundred)

		d.SetSpeed(Speed{})
		d.DropCache()
		f, _ = fs.Open("table", vfs.SequentialReadsOption)
		expect("a scan", pages*pageBytes/opBytesMax, 0, func() {
			for i := range int64(pages) {
				readPage(f, i)
			}
		})
	})
}

func readPage(f vfs.File, i int64) { _, _ = f.ReadAt(make([]byte, pageBytes), i*pageBytes) }

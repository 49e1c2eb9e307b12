package rangegroup

import (
	"bytes"
	"context"
	"fmt"
	"math/rand"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
	"github.com/pontoon-kv/pontoon/internal/sys/cpu"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	"github.com/pontoon-kv/pontoon/storage"
	"github.com/pontoon-kv/pontoon/storage/rangestats"
)

const largeKeys = 200

// largeWorld is a range of many buckets and spans.
type largeWorld struct {
	*pipelineWorld
	rev  ids.Revision
	live map[string]bool
}

func newLargeWorld(t *testing.T, seed int64) *largeWorld {
	threshold.Set("rangestats.bucketBytes", 512)
	threshold.Set("rangegroup.gcSpanBytes", 2<<10)
	t.Cleanup(threshold.Reset)
	w := &largeWorld{pipelineWorld: newFeedWorld(t, seed), rev: 1, live: map[string]bool{}}
	w.write(1, 0)
	w.write(1, 0)
	return w
}

// write changes a share of the keys, of which it deletes some. Then it raises the floor.
func (w *largeWorld) write(share, deleted float64) {
	w.rev++
	versions := map[string]storage.Version{}
	for i := range largeKeys {
		switch key := fmt.Sprintf("k%03d", i); {
		case w.rng.Float64() >= share:
		case w.live[key] && w.rng.Float64() < deleted:
			versions[key] = storage.Version{Mod: w.rev, Op: uint32(i), Tombstone: true}
			delete(w.live, key)
		default:
			versions[key], w.live[key] = live(w.rev, uint32(i), strings.Repeat("v", 100)), true
		}
	}
	w.entry(logentry.Header{Kind: logentry.Writes, First: w.rev, Last: w.rev}, versions)
	w.rev++
	w.entry(logentry.Header{Kind: logentry.Floor, Last: w.rev}, nil)
}

func (w *largeWorld) scan() {
	for t := w.r.stats.table.Load(); t.Due(); {
		scan := t.BeginScan()
		if scan == nil {
			return
		}
		view := w.h.engine.View()
		err := view.ScanStats(scan.Builder, func(int) error { return nil })
		if view.Close(); err != nil {
			w.t.Fatal(err)
		}
		t.EndScan(scan, true)
	}
}

func (w *largeWorld) plan() *gcPass {
	w.scan()
	return newGCPass(w.h.gc, w.r, w.r.desc, collection{w.r.desc.Span, w.r.applied.Collected, w.r.applied.GCFloor})
}

// interrupt collects some spans, and then forgets what a restart forgets.
func (w *largeWorld) interrupt(p *gcPass, spans ...int) {
	for _, i := range spans {
		p.collect(w.h.engine.IO.Begin(diskio.Collection), i)
	}
	w.r.process(w.g)
	w.r.lastCollection = collection{}
}

func (w *largeWorld) finish() {
	w.t.Helper()
	if err := w.plan().run(); err != nil {
		w.t.Fatal(err)
	}
	w.r.process(w.g)
	if n := w.versions(); n != len(w.live) || w.r.applied.Collected != w.rev {
		w.t.Fatalf("%d versions of %d keys are left; applied: %+v", n, len(w.live), w.r.applied)
	}
}

func TestCollectionResumes(t *testing.T) {
	w := newLargeWorld(t, 1)
	p := w.plan()
	if len(p.spans) < gcDepth {
		t.Fatalf("%d spans", len(p.spans))
	}
	w.interrupt(p, 0, 2, 1, 4)
	if head := w.plan().head; !bytes.Equal(head.span.End, p.spans[2].End) || head.to != w.rev || w.r.applied.Collected != 0 {
		t.Errorf("resumes after %+v, want after %v; applied: %+v", head, p.spans[2], w.r.applied)
	}
	w.finish()
}

func TestCollectionForgetsProgressOfChangedRange(t *testing.T) {
	w := newLargeWorld(t, 1)
	w.interrupt(w.plan(), 0, 1)
	changed := *w.r.desc
	changed.Generation++
	if got := storedProgress(w.r, &changed, 0); got.to != 0 {
		t.Errorf("resumes after %+v", got)
	}
}

// TestInterruptedCollections finishes random spans, while the floor rises. No garbage may stay, and no key reappear.
func TestInterruptedCollections(t *testing.T) {
	for seed := range int64(10) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			w, rng := newLargeWorld(t, seed), rand.New(rand.NewSource(seed))
			for range 6 {
				p := w.plan()
				var spans []int
				for i := range rng.Intn(len(p.spans)) {
					if rng.Intn(10) > 0 {
						spans = append(spans, i)
					}
				}
				rng.Shuffle(len(spans), func(i, j int) { spans[i], spans[j] = spans[j], spans[i] })
				if w.interrupt(p, spans...); rng.Intn(3) > 0 {
					w.write(0.3, 0.4)
				}
			}
			w.finish()
		})
	}
}

// TestLargeRangeBorrowsSlots: one range gets the concurrency that many would, and only if they would.
func TestLargeRangeBorrowsSlots(t *testing.T) {
	for urgent, helpers := range map[bool]int{false: 0, true: gcDepth - 1} {
		w := newLargeWorld(t, 1)
		threshold.Set("diskio.coldReads", 0)
		w.scan()
		r, owed := w.h.gc.next()
		w.h.gc.queue.lagging.Store(urgent)
		p := newGCPass(w.h.gc, r, r.desc, owed)
		held, release := context.WithCancel(t.Context())
		w.h.gc.ctx = heldContext{t.Context(), held.Done()}
		p.recruit()
		if got := w.h.gc.queue.borrowed; got != helpers {
			t.Errorf("urgent=%v: %d helpers, want %d", urgent, got, helpers)
		}
		release()
		if err := p.run(); err != nil || w.versions() != largeKeys || w.h.gc.queue.borrowed != 0 {
			t.Errorf("urgent=%v: %d versions are left, and %d slots borrowed: %v", urgent, w.versions(), w.h.gc.queue.borrowed, err)
		}
	}
}

// TestCollectionYieldsCPUs: only while they are saturated, and only as long as it keeps up.
func TestCollectionYieldsCPUs(t *testing.T) {
	c := newFeedWorld(t, 1).h.gc
	defer cpu.Simulate(nil)
	for _, tc := range []struct {
		used    float64 // of two CPUs
		lagging bool
		want    time.Duration
	}{{1, false, 0}, {2, false, 3 * time.Millisecond}, {2, true, 0}} {
		cpu.Simulate(func() (used, cpus float64) { return tc.used, 2 })
		c.queue.lagging.Store(tc.lagging)
		synctest.Test(t, func(t *testing.T) {
			job := diskio.New().Begin(diskio.Collection)
			time.Sleep(time.Millisecond) // the work
			begun := time.Now()
			if err := c.pace(t.Context(), job, diskio.StepBytes); err != nil || time.Since(begun) != tc.want {
				t.Errorf("%+v: it paused for %v: %v", tc, time.Since(begun), err)
			}
		})
	}
}

// heldContext blocks the work that checks it, until release is closed.
type heldContext struct {
	context.Context
	release <-chan struct{}
}

func (c heldContext) Err() error {
	<-c.release
	return c.Context.Err()
}

// TestCuts: the parts have about the same size, whether the statistics know it or not.
func TestCuts(t *testing.T) {
	const limit = 4 << 10
	w := newLargeWorld(t, 1)
	span := ids.UserSpan([]byte("k010"), []byte("k190"))
	for _, known := range []bool{false, true} {
		if w.r.stats.table.Store(rangestats.Unknown(ids.UserSpace)); known {
			w.scan()
		}
		cuts, err := w.h.Cuts(t.Context(), span, limit)
		if err != nil || len(cuts) < 5 {
			t.Fatalf("known=%v: cuts %q: %v", known, cuts, err)
		}
		view, bounds := w.h.engine.View(), slices.Concat([][]byte{span.Start}, cuts, [][]byte{span.End})
		for i := range len(cuts) + 1 {
			size := 0
			err := view.KeySizes(ids.Span{Start: bounds[i], End: bounds[i+1]}, func(_ []byte, n int) bool { size += n; return true })
			if err != nil || size > limit || i < len(cuts) && size < limit/2 {
				t.Errorf("known=%v: part %d has %d bytes: %v", known, i, size, err)
			}
		}
		view.Close()
		if cuts, err := w.h.Cuts(t.Context(), span, 1<<20); len(cuts) > 0 || err != nil {
			t.Errorf("known=%v: a small span is cut at %q: %v", known, cuts, err)
		}
	}
}

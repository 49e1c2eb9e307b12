package sim

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/testing/diskmodel"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestBadSectors: two of a range's three nodes each exit once and name the file. Restarts are enough to repair them.
func TestBadSectors(t *testing.T) {
	for _, size := range []int{1000, 5000} { // in tables, and in blob files
		seeds(t, func(t *testing.T, seed uint64) {
			w := newFlipWorld(t, seed, 4, size)
			var files []string
			for k, i := range w.votersOf(w.descriptor(1))[:2] {
				n, p := w.Node(i), w.Node(i).process()
				path, offset := n.findData(func(content []byte) int { return bytes.Index(content, w.value(1, 20+20*k)[100:132]) })
				n.reads.Store(new(func(r diskmodel.Read) error {
					if r.Covers(path, int64(offset)) {
						return errLastingRead
					}
					return nil
				}))
				w.Eventually(time.Minute, "the node exits", func() error {
					if !n.Up() {
						return nil
					}
					_, err := w.check(i%4+1, RangeID(1))
					return errors.Join(errors.New("it is running"), err)
				})
				if text := p.err.Error(); !strings.Contains(text, path) || !strings.Contains(text, "restart") {
					t.Errorf("node %d exits with %q", i, text)
				}
				files = append(files, n.disk().PathBase(path))
				w.Restart(i)
				w.AwaitReady(ProgressWithin)
			}
			w.readAll()
			w.awaitRepair()
			o, err := w.Node(1).Process().Admin().Overview(auth.AsNode(t.Context()), &pontoonpb.OverviewRequest{})
			for _, file := range files {
				if !slices.ContainsFunc(o.GetWarnings(), func(p *pontoonpb.Problem) bool { return strings.Contains(p.String(), file) }) {
					t.Errorf("no warning names %s: %v, %v", file, o.GetWarnings(), err)
				}
			}
		})
	}
}

// TestEveryReadFailsInSplitAndMerge fails each read in turn, on whichever node makes it, until that node restarts.
// storage.TestEveryReadFails covers the operations of a single engine.
func TestEveryReadFailsInSplitAndMerge(t *testing.T) {
	longtest.Skip(t)
	for _, size := range []int{1000, 5000} {
		seeds(t, func(t *testing.T, seed uint64) {
			w := newFlipWorld(t, seed, 4, size)
			ranges := len(w.raft.ranges())
			change := func(want int, step func(through int) error) func() {
				return func() {
					w.Eventually(time.Minute, fmt.Sprintf("%d ranges", want), func() error {
						if len(w.raft.ranges()) == want {
							return nil
						}
						err := step(1 + slices.IndexFunc(w.all(), (*Node).Up))
						time.Sleep(time.Second)
						w.Heal()
						return errors.Join(errors.New("not yet"), err)
					})
				}
			}
			split := change(ranges+1, func(i int) error { return w.Split(i, flipKey(1, 30)) })
			merge := change(ranges, func(i int) error { w.Align(i, flipKey(1, 0)); return w.Merge(i, flipKey(1, 0)) })
			var failed [2]int
			for at, reached := int64(1), true; reached && !t.Failed(); at++ {
				reached = false
				for k, op := range []func(){split, merge} {
					if w.failRead(at, op) {
						failed[k], reached = failed[k]+1, true
					}
				}
			}
			if t.Logf("failed %d reads of a split, and %d of a merge", failed[0], failed[1]); slices.Contains(failed[:], 0) {
				t.Error("an operation has read no table")
			}
		})
	}
}

// failRead runs op while one disk fails from the cluster's at-th read on, and then checks all replicas.
func (w *flipWorld) failRead(at int64, op func()) (reached bool) {
	w.defragment()
	var reads, victim atomic.Int64
	for _, n := range w.all() {
		disk := n.disk()
		n.reads.Store(new(func(diskmodel.Read) error {
			if reads.Add(1) == at {
				victim.Store(int64(n.index))
			}
			if victim.Load() == int64(n.index) && n.disk() == disk {
				return errLastingRead
			}
			return nil
		}))
	}
	op()
	for _, n := range w.all() {
		n.reads.Store(nil)
	}
	time.Sleep(time.Second)
	w.Heal()
	w.AwaitReady(ProgressWithin)
	w.compareReplicas(1)
	w.readAll()
	return victim.Load() != 0
}

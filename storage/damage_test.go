package storage

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/diskmodel"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/storagetest"
)

// damageWorld has an engine with the ranges 3 to 7 in one table, and their snapshots. Each key has revisions 2 and 3.
type damageWorld struct {
	t         *testing.T
	fs        *storagetest.CrashFS
	e         *Engine
	size      int
	snapshots map[ids.RangeID][][]byte
	fail      func(diskmodel.Read) error // for the next start; may be nil
}

const damageKeys = 40

var damageRanges = []ids.RangeID{3, 4, 5, 6, 7}

func damageState(r ids.RangeID) RangeState {
	s := testState(r, userSpan(fmt.Sprint(r), fmt.Sprint(r+1)))
	s.Descriptor.Replicas = append(s.Descriptor.Replicas, ids.ReplicaDesc{Node: 2, Replica: 2})
	return s
}

func damageKey(r ids.RangeID, k int) string { return fmt.Sprintf("%d/%02d", r, k) }

func (w *damageWorld) value(r ids.RangeID, k int, rev ids.Revision) []byte {
	b := make([]byte, w.size)
	_, _ = rand.NewChaCha8([32]byte{byte(r), byte(k), byte(rev)}).Read(b)
	return b
}

// smallBlobBytes is a size of values that share the blocks of a blob file. A world with smaller ones keeps them in its
// tables, as before finish-upgrade.
const smallBlobBytes = 1000

func withDamageWorld(t *testing.T, valueBytes int, f func(t *testing.T, w *damageWorld)) {
	synctest.Test(t, func(t *testing.T) {
		w := &damageWorld{t: t, fs: storagetest.NewCrashFS(nil), size: valueBytes, snapshots: map[ids.RangeID][][]byte{}}
		w.e = openTest(t, w.fs)
		defer func() { _ = w.e.Close() }()
		check(t, errors.Join(w.e.Damage.Enable(), w.e.SeparateValues()))
		if valueBytes == smallBlobBytes {
			check(t, w.e.Format.SeparateSmallValues())
		}
		for _, r := range damageRanges {
			commit(t, w.e, false, func(b *Batch) { b.CreateRange(damageState(r)) })
			for k := range damageKeys {
				put(t, w.e, damageKey(r, k), 2, w.value(r, k, 2))
				put(t, w.e, damageKey(r, k), 3, w.value(r, k, 3))
			}
			_, w.snapshots[r] = exportAll(t, w.e, r)
		}
		check(t, rewriteUserKeys(w.e))
		f(t, w)
	})
}

// restart cuts the power, lets edit change the files, and opens the engine again.
func (w *damageWorld) restart(edit func()) error {
	synctest.Wait()
	w.fs = w.fs.Crash(0, nil)
	_ = w.e.Close()
	edit()
	e, err := w.open()
	if err == nil {
		w.e = e
	}
	return err
}

func (w *damageWorld) open() (*Engine, error) {
	if w.fail == nil {
		return Open(testConfig(w.fs))
	}
	return Open(testConfig(diskmodel.FailReads(w.fs, w.fail)))
}

// corrupt restarts the engine with a flipped bit in the file that has a value. at chooses the byte, and gets that of the value.
func (w *damageWorld) corrupt(value []byte, at func(found, size int) int) (name string, err error) {
	check(w.t, w.e.sync())
	check(w.t, w.e.Close())
	for _, name := range must(w.fs.List("data")) {
		if !isTable(name) {
			continue
		}
		content := must(readFile(w.fs, "data/"+name))
		if i := bytes.Index(content, value[100:132]); i >= 0 {
			return name, w.restart(func() { overwrite(w.t, w.fs, name, flipped(content, at(i, len(content)))) })
		}
	}
	panic("no file has the value")
}

func inValue(found, _ int) int { return found }

// read checks that the ranges return right values or retryable errors, and returns those with errors.
func (w *damageWorld) read(ranges ...ids.RangeID) (failed []ids.RangeID) {
	for _, r := range ranges {
		v := w.e.View()
		for i := range 2 * damageKeys {
			k, rev := i/2, ids.Revision(2+i%2)
			got, _, err := v.Get(ids.UserKey([]byte(damageKey(r, k))), rev, ScanOptions{})
			if ids.Retryable(err) {
				failed = append(failed, r)
				break
			}
			if err != nil || !bytes.Equal(got.Value, w.value(r, k, rev)) {
				w.t.Fatalf("%s at %d has a wrong value: %v", damageKey(r, k), rev, err)
			}
		}
		v.Close()
	}
	synctest.Wait()
	return failed
}

func (w *damageWorld) affected() []ids.RangeID {
	return slices.DeleteFunc(slices.Clone(damageRanges), func(r ids.RangeID) bool { return !must(w.e.Quarantined(r, 1)) })
}

func (w *damageWorld) receive(r ids.RangeID) (*Import, error) {
	i, err := w.e.NewImport(r, damageState(r).Descriptor.Span)
	if err == nil {
		i.smallMax = 0
		for _, chunk := range w.snapshots[r] {
			check(w.t, i.Add(chunk))
		}
	}
	return i, err
}

// replace erases the affected replicas one at a time, restores them, and checks that all data is readable.
func (w *damageWorld) replace(between func()) {
	affected := w.affected()
	for i, r := range affected {
		blocked := affected[0]
		if w.size >= blobValueBytes { // a compaction can drop an erased replica's keys without reading the corrupt blob file
			blocked = r
		}
		if _, err := w.receive(blocked); err == nil {
			w.t.Fatalf("range %d accepts a snapshot before the repair", blocked)
		}
		check(w.t, w.e.EraseRange(r, 1, damageState(r).Descriptor.Span))
		between()
		w.read(affected[i+1:]...)
	}
	for _, r := range affected {
		check(w.t, must(w.receive(r)).Finish(damageState(r), nil))
	}
	time.Sleep(time.Minute)
	check(w.t, w.e.Compact(w.t.Context()))
	if failed := w.read(damageRanges...); len(failed) > 0 || w.e.Damage.pending() {
		w.t.Fatalf("after the repair, reads of %v fail, and %v are affected", failed, w.affected())
	}
}

func TestDamageCostsOnlyItsReplicas(t *testing.T) {
	for name, c := range map[string]struct {
		size, key int
		r         ids.RangeID
		rev       ids.Revision
		want      []ids.RangeID
	}{
		"data block":   {600, 20, 5, 3, []ids.RangeID{5}},
		"first block":  {600, 0, 3, 3, []ids.RangeID{3}},
		"last block":   {600, 39, 7, 3, []ids.RangeID{7}},
		"shared block": {600, 0, 5, 3, []ids.RangeID{4, 5}},
		"old version":  {600, 20, 5, 2, []ids.RangeID{5}},
		"blob file":    {5000, 20, 5, 3, []ids.RangeID{5}},
		"small blob":   {smallBlobBytes, 20, 5, 3, []ids.RangeID{5}},
	} {
		t.Run(name, func(t *testing.T) {
			withDamageWorld(t, c.size, func(t *testing.T, w *damageWorld) {
				file := must(w.corrupt(w.value(c.r, c.key, c.rev), inValue))
				failed := w.read(damageRanges...)
				check(t, w.restart(func() {}))
				if got := w.affected(); !slices.Equal(got, c.want) || !slices.Contains(failed, c.r) {
					t.Fatalf("%v are affected, and reads of %v fail", got, failed)
				}
				if _, err := w.e.NewExport(c.r); err == nil {
					t.Fatal("a damaged replica can be exported")
				}
				w.replace(func() {})
				if _, err := w.fs.Stat("data/" + file); err == nil || !slices.Equal(w.e.Damage.Files(), []string{file}) {
					t.Errorf("%s: %v; reported are %v", file, err, w.e.Damage.Files())
				}
			})
		})
	}
}

// TestDamageAnywhere prefers the end of a file, where its metadata is. The power fails during the repair.
func TestDamageAnywhere(t *testing.T) {
	rnd := newRand(t)
	for range 8 {
		withDamageWorld(t, []int{600, 600, smallBlobBytes, 5000}[rnd.IntN(4)], func(t *testing.T, w *damageWorld) {
			const blobFooter = 38
			must(w.corrupt(w.value(5, 0, 3), func(_, size int) int {
				return size - blobFooter - 1 - rnd.IntN([]int{2000, size - blobFooter}[rnd.IntN(2)])
			}))
			if failed := w.read(damageRanges...); slices.ContainsFunc(failed, func(r ids.RangeID) bool { return !slices.Contains(w.affected(), r) }) {
				t.Fatalf("reads of %v fail, but only %v are affected", failed, w.affected())
			}
			w.replace(func() {
				if rnd.IntN(2) == 0 {
					check(t, w.restart(func() {}))
				}
			})
		})
	}
}

// TestCompactionsAvoidDamage keeps writing over a corrupt file. A compaction that retried would stop virtual time.
func TestCompactionsAvoidDamage(t *testing.T) {
	for size, rev := range map[int]ids.Revision{600: 3, 700: 2, smallBlobBytes: 3, 5000: 3} { // a data block, an old version, blob files
		withDamageWorld(t, size, func(t *testing.T, w *damageWorld) {
			must(w.corrupt(w.value(5, 20, rev), inValue))
			write := func() {
				for rev := range ids.Revision(30) {
					put(t, w.e, "3/x", 4+rev, w.value(0, 0, rev))
					put(t, w.e, "7/x", 4+rev, w.value(0, 0, rev))
					check(t, w.e.Flush())
					if time.Sleep(time.Second); w.e.Metrics().L0Sublevels >= 8 {
						t.Fatal(w.e.Levels())
					}
				}
			}
			write()
			if failed := w.e.db.Metrics().Compact.FailedCount; !slices.Equal(w.affected(), []ids.RangeID{5}) || failed > 1 {
				t.Fatalf("%v are affected, and %d compactions have failed", w.affected(), failed)
			}
			w.replace(write)
		})
	}
}

// TestExcisionMeetsDamage: the edge of a snapshot lies in a corrupt block that nobody has read yet.
func TestExcisionMeetsDamage(t *testing.T) {
	withDamageWorld(t, 600, func(t *testing.T, w *damageWorld) {
		must(w.corrupt(w.value(5, 0, 3), inValue))
		if err := must(w.receive(5)).Finish(damageState(5), nil); !ids.Retryable(err) {
			t.Fatalf("snapshot: %v", err)
		}
		synctest.Wait()
		w.replace(func() {})
	})
	withDamageWorld(t, 600, func(t *testing.T, w *damageWorld) { // as if the bit flipped after checkEdges
		must(w.corrupt(w.value(5, 0, 3), inValue))
		if _ = dbOf(w.e).Excise(t.Context(), dataKeys(damageState(5).Descriptor.Span)[0]); w.e.Err() == nil {
			w.read(3)
		}
	})
}

// TestSnapshotMeetsDamage: corruption is found while the snapshot arrives.
func TestSnapshotMeetsDamage(t *testing.T) {
	withDamageWorld(t, 600, func(t *testing.T, w *damageWorld) {
		must(w.corrupt(w.value(5, 20, 3), inValue))
		i := must(w.receive(5))
		w.read(5)
		if err := i.Finish(damageState(5), nil); !ids.Retryable(err) {
			t.Fatalf("snapshot: %v", err)
		}
	})
}

// TestDisplacedReplicaMeetsDamage: range 4 has absorbed range 5, whose obsolete replica must not hold up the repair.
func TestDisplacedReplicaMeetsDamage(t *testing.T) {
	withDamageWorld(t, 600, func(t *testing.T, w *damageWorld) {
		must(w.corrupt(w.value(5, 20, 3), inValue))
		merged := testState(4, userSpan("4", "6"))
		for _, wantErr := range []bool{true, false} {
			i := must(w.e.NewImport(4, merged.Descriptor.Span))
			for _, chunk := range w.snapshots[4] {
				check(t, i.Add(chunk))
			}
			if err := i.Finish(merged, []ids.RangeID{5}); (err != nil) != wantErr {
				t.Fatalf("snapshot: %v", err)
			}
			synctest.Wait()
		}
	})
}

// TestDamagedSurvivor: the engine still opens after a recovery has made a damaged replica the only one.
func TestDamagedSurvivor(t *testing.T) {
	withDamageWorld(t, 600, func(t *testing.T, w *damageWorld) {
		must(w.corrupt(w.value(5, 20, 3), inValue))
		w.read(5)
		commit(t, w.e, true, func(b *Batch) { b.CreateRange(testState(5, damageState(5).Descriptor.Span)) })
		check(t, w.restart(func() {}))
	})
}

func TestDamageBeyondRepair(t *testing.T) {
	for want, prepare := range map[string]func(w *damageWorld) (value []byte){
		"Raft's state or log": func(w *damageWorld) []byte {
			check(w.t, errors.Join(w.e.SetNodeValue("x", w.value(0, 0, 0)), w.e.Flush()))
			return w.value(0, 0, 0)
		},
		"the only replica of range 5": func(w *damageWorld) []byte {
			commit(w.t, w.e, true, func(b *Batch) { b.CreateRange(testState(5, damageState(5).Descriptor.Span)) })
			return w.value(5, 20, 3)
		},
		"and so had": func(w *damageWorld) []byte {
			for _, r := range damageRanges { // each gets a table
				check(w.t, must(w.receive(r)).Finish(damageState(r), nil))
			}
			for _, r := range []ids.RangeID{3, 4, 6} {
				must(w.corrupt(w.value(r, 20, 3), inValue))
				w.read(r)
			}
			return w.value(5, 20, 3)
		},
	} {
		withDamageWorld(t, 600, func(t *testing.T, w *damageWorld) {
			_, err := w.corrupt(prepare(w), inValue)
			if err == nil {
				_ = w.e.Export(t.Context(), damageState(5), func([]byte) error { return nil })
				synctest.Wait()
				err = w.e.Err()
			}
			for _, err := range []error{err, w.restart(func() {})} {
				if !isCorrupt(err) || ids.Retryable(err) || !strings.Contains(err.Error(), want) {
					t.Errorf("want %q, got %v", want, err)
				}
			}
		})
	}
}

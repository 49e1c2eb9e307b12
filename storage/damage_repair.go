package storage

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

// repairRetry is the pause after a step of a repair has failed.
const repairRetry = time.Second

// localKeys are the node's own records, and Raft's state and logs. No other replica has a copy of them.
var localKeys = pebble.KeyRange{Start: []byte{classNode, 0}, End: []byte{classKeyed, 0}}

// resume continues the repairs, if there are any. It is called whenever keys may have changed their owner.
func (d *Damage) resume() {
	if d.pending() {
		d.e.wake(&d.repairing)
	}
}

// repair takes all reported files as far as it can. It is the only writer of damagedFile.keys.
func (d *Damage) repair(ctx context.Context) {
	err := d.scanReported()
	if errors.As(err, new(*CorruptError)) {
		d.e.fail(err)
		return
	}
	d.mu.Lock()
	notify := d.notify
	d.mu.Unlock()
	if notify != nil {
		notify()
	}
	if err = errors.Join(err, d.exciseUnowned()); err == nil {
		err = d.save()
	}
	if d.finish() {
		d.e.reclaimer.wake()
	}
	if err != nil && clock.Sleep(ctx, repairRetry) {
		d.e.rare.Warn("failed to repair a corrupt table; will retry", zap.Error(err))
		d.e.wake(&d.repairing)
	}
}

// scanReported locates the damage in the files with new reports. A *CorruptError means that it cannot be repaired.
func (d *Damage) scanReported() error {
	for _, name := range d.names(func(f *damagedFile) bool { return f.scanned < len(f.causes) }) {
		d.mu.Lock()
		f := d.files[name]
		causes := f.causes
		d.mu.Unlock()
		keys, err := locateDamage(d.e, name)
		if err == nil && len(keys) > 0 {
			err = d.checkRepairable(name, keys)
		}
		if err != nil && !d.e.started.Load() {
			err = cmp.Or(d.e.Err(), d.unreadable[name], err) // unlike corruption, it ends when the disk is fixed
		}
		if err != nil {
			return err
		}
		d.mu.Lock()
		f.scanned, f.keys = len(causes), keys
		if len(keys) > 0 {
			f.found = time.Now()
		}
		d.mu.Unlock()
		if len(keys) > 0 {
			d.e.log.Error("found a corrupt block; the replicas that it holds will be replaced; check the disk",
				zap.String("file", name), zap.String("cause", causes[len(causes)-1]))
			tasks.Signal(d.found)
		}
	}
	return nil
}

// checkRepairable returns a *CorruptError unless replacing replicas is the remedy for a file's damaged keys.
func (d *Damage) checkRepairable(name string, keys []pebble.KeyRange) error {
	if slices.ContainsFunc(keys, overlaps(localKeys)) {
		return d.e.corrupt("%s has a checksum mismatch in Raft's state or log", name)
	}
	switch others := d.Files(); {
	case slices.Contains(others, name):
		return nil // a recovery may have made its replica the only one, and with it all the intact ones here
	case len(others) >= damagedFilesMax:
		return d.e.corrupt("%s has a checksum mismatch, and so had %s", name, strings.Join(others, ", "))
	}
	states, err := d.e.Ranges()
	for i := range states {
		if desc := states[i].Descriptor; len(desc.Replicas) == 1 && holdsAny(dataSpan(desc), keys) {
			return d.e.corrupt("%s has a checksum mismatch in the only replica of range %d", name, desc.ID)
		}
	}
	return err
}

// exciseUnowned removes the damaged keys that belong to no replica. They are deleted already, but a compaction would
// have to read them to drop them.
func (d *Damage) exciseUnowned() error {
	damaged := d.keys()
	if len(damaged) == 0 {
		return nil
	}
	// In this order: a snapshot that is not in the first list is either stored by now, or will find the damage.
	d.mu.Lock()
	owned := slices.Collect(maps.Values(d.installing))
	d.mu.Unlock()
	states, err := d.e.Ranges()
	if err != nil {
		return err
	}
	for i := range states {
		owned = append(owned, dataSpan(states[i].Descriptor))
	}
	for _, keys := range damaged {
		if !slices.ContainsFunc(owned, func(s ids.Span) bool { return holdsAny(s, []pebble.KeyRange{keys}) }) {
			err = errors.Join(err, d.excise(keys))
		}
	}
	return err
}

func (d *Damage) excise(keys pebble.KeyRange) error {
	e := d.e
	// The flush makes the removal of the replicas durable before the excision is.
	if err := errors.Join(e.Flush(), d.checkEdges(keys)); err != nil {
		return err
	}
	// Pebble takes a canceled seek for the end of the table, and would drop the keys after it.
	if err := e.guard(func() error { return dbOf(e).Excise(context.Background(), keys) }); err != nil {
		return err
	}
	if err := e.Flush(); err != nil { // Pebble may have queued the excision behind a memtable
		return err
	}
	d.mu.Lock()
	for _, f := range d.files {
		f.keys = slices.DeleteFunc(f.keys, overlaps(keys))
	}
	d.mu.Unlock()
	e.log.Info("removed a corrupt block; its ranges can have replicas on this node again")
	return nil
}

// finish releases whatever waits for files that need no more repair, and reports whether there were any.
func (d *Damage) finish() (finished bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, f := range d.files {
		if f.pending() && f.scanned == len(f.causes) && len(f.keys) == 0 {
			close(f.repaired)
			f.repaired, f.causes, f.scanned, finished = nil, nil, 0, true
		}
	}
	return finished
}

// repairedFiles returns the files that need no more repair. The reclaimer rewrites their intact rest, which deletes them.
func (d *Damage) repairedFiles() []string {
	return d.names(func(f *damagedFile) bool { return !f.pending() })
}

// forget drops the records of repaired files that are gone, once they no longer count as recent damage.
func (d *Damage) forget(names []string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, name := range names {
		if f := d.files[name]; f != nil && !f.pending() && !f.recent() {
			delete(d.files, name)
		}
	}
}

// beginInstall rejects a snapshot of damaged keys, and keeps its span from being excised. endInstall must follow.
func (d *Damage) beginInstall(i *Import) error {
	d.mu.Lock()
	d.installing[i] = i.span
	d.mu.Unlock()
	return d.check(i.r, i.span)
}

func (d *Damage) endInstall(i *Import) {
	d.mu.Lock()
	delete(d.installing, i)
	d.mu.Unlock()
	d.resume()
}

// checkEdges reads the blocks that Pebble will read to excise some keys, and to choose the levels of ingested tables that
// start elsewhere. Corruption that Pebble meets there fails the engine; see metInTable.
func (d *Damage) checkEdges(excised pebble.KeyRange, starts ...[]byte) error {
	if !d.enabled.Load() {
		return nil
	}
	return eachTable(d.e, func(t *liveTable) error {
		err := t.seekEdges(excised, starts)
		if isBadBlock(err) {
			d.report(t.name, err)
			return damageError{&CorruptError{Dir: d.e.dir, Cause: err}}
		}
		return err
	})
}

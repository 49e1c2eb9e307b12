package storage

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

const (
	// damageName is a file whose presence says that Damage is enabled. It lists the files that await repair, because
	// Open does not read every block.
	damageName = "DAMAGE"
	// A disk that corrupts more than damagedFilesMax files within damageWindow needs a replacement, not a repair.
	damagedFilesMax = 3
	damageWindow    = 24 * time.Hour
)

// Damage limits a corrupt block of a table or blob file to the replicas whose keys it holds:
//
//  1. A read, a compaction or Open meets the block. From then on, reads of it fail with a retryable error.
//  2. A scan of the file finds the keys that depend on the block (damage_locate.go).
//  3. The engine's owner has the replicas of those keys removed from their ranges, and erases them.
//  4. Once the keys belong to no replica, the engine excises them, and accepts snapshots for them again (damage_repair.go).
//
// So the engine never deletes a replica's data, and never serves a replica with a gap. Until Enable is called, any
// corruption fails the engine. Any goroutine may call the methods.
type Damage struct {
	e         *Engine
	enabled   atomic.Bool
	repairing job
	found     chan struct{}
	// unreadable has the files with bad sectors (see checkedFS), and the error to report if they cannot be repaired. It
	// does not change after load.
	unreadable map[string]error

	mu         sync.Mutex
	files      map[string]*damagedFile // by name
	installing map[*Import]ids.Span    // snapshots that are about to own these keys
	notify     func()                  // may be nil
}

// damagedFile is a file in which corruption was reported. Damage.mu guards it.
type damagedFile struct {
	causes   []string          // the distinct reports since its last repair; each names a block
	scanned  int               // how many of them preceded the last scan
	keys     []pebble.KeyRange // that depend on its corrupt blocks, and are not excised yet
	found    time.Time         // when a scan last found such keys
	repaired chan struct{}     // closed, and set to nil, when it has neither new causes nor keys
}

func newDamage(e *Engine) *Damage {
	d := &Damage{e: e, found: make(chan struct{}, 1), files: map[string]*damagedFile{}, installing: map[*Import]ids.Span{}}
	d.unreadable = map[string]error{}
	d.repairing.run = d.repair
	return d
}

// Enable makes the engine survive corrupt blocks, also after a restart. The owner must then replace the replicas that
// Affects reports. Calls must not overlap.
func (d *Damage) Enable() error {
	if d.enabled.Load() {
		return nil
	}
	err := d.save()
	d.enabled.Store(err == nil)
	return err
}

// Notify sets a function that is called whenever Affects may have become true for a replica. It must not block.
func (d *Damage) Notify(f func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.notify = f
}

// Found signals that a scan has found damaged keys. It is for one receiver, which has their replicas replaced.
func (d *Damage) Found() <-chan struct{} { return d.found }

// Affects reports whether any data of a span is known to be unreadable.
func (d *Damage) Affects(span ids.Span) bool { return holdsAny(span, d.keys()) }

// Files returns the names of the corrupt files that await repair, or that this process found in the last 24 hours.
func (d *Damage) Files() []string { return d.names((*damagedFile).recent) }

func (f *damagedFile) recent() bool {
	return len(f.keys) > 0 || !f.found.IsZero() && time.Since(f.found) < damageWindow
}

func (f *damagedFile) pending() bool { return f.repaired != nil }

// pending reports whether any file awaits a scan or a repair.
func (d *Damage) pending() bool { return len(d.names((*damagedFile).pending)) > 0 }

// pendingBlobs is pending for blob files.
func (d *Damage) pendingBlobs() bool {
	return slices.ContainsFunc(d.names((*damagedFile).pending), isBlob)
}

func (d *Damage) names(match func(*damagedFile) bool) (names []string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for name, f := range d.files {
		if match(f) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// keys returns all damaged keys, in disjoint ranges.
func (d *Damage) keys() (keys []pebble.KeyRange) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, f := range d.files {
		keys = append(keys, f.keys...)
	}
	return disjoint(keys)
}

// holdsAny reports whether the data of a span overlaps some engine keys.
func holdsAny(span ids.Span, keys []pebble.KeyRange) bool {
	return slices.ContainsFunc(keys, func(k pebble.KeyRange) bool { return slices.ContainsFunc(dataKeys(span), overlaps(k)) })
}

// check returns an error if a span is affected.
func (d *Damage) check(r ids.RangeID, span ids.Span) error {
	if d.Affects(span) {
		return &ids.UnavailableError{Range: r, Reason: "a corrupt table with keys of the range awaits repair on this node"}
	}
	return nil
}

func (d *Damage) save() error {
	names := d.names(func(f *damagedFile) bool { return len(f.keys) > 0 })
	return replaceFile(d.e.fs, d.e.dir, damageName, strings.NewReader(strings.Join(names, "\n")))
}

// load reads what save has written. It skips a file that is gone, or whose intact content is back.
func (d *Damage) load(names []string) error {
	list, err := readFile(d.e.fs, d.e.fs.PathJoin(d.e.dir, damageName))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	d.enabled.Store(err == nil)
	err = d.recheckUnreadable(names)
	for name := range strings.FieldsSeq(string(list)) {
		if err == nil && isTable(name) && d.tolerate(name) {
			d.files[name].found = time.Now() // no other goroutine runs yet
		}
	}
	return err
}

// tolerate reports whether a suspicious file has corrupt blocks that Open may go on to locate. A valid table that
// does not belong here has none.
func (d *Damage) tolerate(name string) bool {
	if !d.enabled.Load() {
		return false
	}
	err := checkBlocks(d.e.fs, d.e.fs.PathJoin(d.e.dir, name))
	if isBadBlock(err) {
		d.report(name, err)
	}
	return isBadBlock(err)
}

// report schedules the scan of a file, unless the cause is known. It returns a channel that is closed after the repair.
func (d *Damage) report(name string, cause error) <-chan struct{} {
	d.mu.Lock()
	defer d.mu.Unlock()
	f := d.files[name]
	if f == nil {
		f = new(damagedFile)
		d.files[name] = f
	}
	if !f.pending() {
		f.repaired = make(chan struct{})
	}
	if text := firstLine(cause); !slices.Contains(f.causes, text) {
		f.causes = append(f.causes, text)
		if d.e.started.Load() {
			d.e.wake(&d.repairing)
		}
	}
	return f.repaired
}

// metInTable handles a corrupt table, on the goroutine that has read it.
func (d *Damage) metInTable(i pebble.DataCorruptionInfo) {
	e := d.e
	// When Pebble 2.1 cuts a table for an excision, it takes a failed seek for the end of the table, and drops the intact
	// keys beyond. Only a frozen directory keeps that out of the MANIFEST.
	excising := calledBy(".(*DB).exciseTable")
	// An ingest that is queued behind a memtable can neither fail nor wait: it holds up all later flushes, and so the repair.
	ingesting := calledBy(".(*DB).runIngestFlush")
	// A table of localKeys needs no scan. Open leaves it to the scan all the same, which does not mark the directory.
	local := e.started.Load() && i.Bounds.Start[0] >= classNode && i.Bounds.End.Key[0] < classKeyed
	name := e.fs.PathBase(i.Path)
	if !d.enabled.Load() || excising || ingesting || local { // checkEdges makes excising and ingesting rare
		var err error = &CorruptError{Dir: e.dir, Cause: fmt.Errorf("%s: %w", i.Path, i.Details)} // i.String would add stack traces
		if !e.started.Load() {
			err = cmp.Or(d.unreadable[name], err) // unlike corruption, it ends when the disk is fixed
		}
		e.fail(err)
		return
	}
	repaired := d.report(name, i.Details)
	// Pebble would retry its background work at once, forever. While a compaction waits here, it keeps its tables, and
	// Pebble compacts the newer ones around it.
	switch {
	case calledBy(".(*DB).compactAndWrite"):
		defer e.compactions.suspend()()
	case !calledBy(".(*DB).collectTableStats"):
		return
	}
	select {
	case <-repaired:
	case <-e.working.Done():
	}
}

// calledBy reports whether a function is on the goroutine's stack. Pebble's event does not say who has read the block.
func calledBy(function string) bool {
	var callers [128]uintptr
	frames := runtime.CallersFrames(callers[:runtime.Callers(2, callers[:])])
	for {
		frame, more := frames.Next()
		if found := strings.HasSuffix(frame.Function, function); found || !more {
			return found
		}
	}
}

// fileInError finds the file in the error for a corrupt block. Pebble identifies a blob file nowhere else.
var fileInError = regexp.MustCompile(`pebble: file (\d+)`)

// met handles a corruption error that Pebble has returned. It does no I/O unless it fails the engine.
func (d *Damage) met(err error) {
	switch file := fileInError.FindStringSubmatch(err.Error()); {
	case pebble.ExtractDataCorruptionInfo(err) != nil: // metInTable has seen it
	case d.enabled.Load() && file != nil:
		d.report(file[1]+".blob", err)
		d.report(file[1]+".sst", err) // for an old version's value; the scan ignores the name that does not exist
	default:
		d.e.fail(err)
	}
}

// damageError is the error for a corrupt block in an engine that keeps running. It is a *CorruptError, and also an
// *ids.UnavailableError, so that the request is retried until another replica serves it.
type damageError struct{ corrupt *CorruptError }

func (e damageError) Error() string {
	return fmt.Sprintf("failed to read a corrupt block in %s: %s", e.corrupt.Dir, e.corrupt.cause())
}

func (e damageError) Unwrap() []error {
	return []error{e.corrupt, &ids.UnavailableError{Reason: "a replica has a corrupt block"}}
}

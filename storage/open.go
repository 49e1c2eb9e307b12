package storage

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
	"github.com/pontoon-kv/pontoon/internal/flow/diskread"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
)

// Engine is one Pebble engine. Any goroutine may call its methods. A Batch, View, WriteSet, Export or Import
// may be used by one goroutine at a time.
type Engine struct {
	// Format says which kinds of records and files the directory may have.
	Format *Format

	// Progress says how far the directory's writes have come.
	Progress Progress
	// Damage tracks the corrupt blocks that the engine survives.
	Damage *Damage
	// Deletion estimates the disk space that deleting all keys would take.
	Deletion *Deletion

	// IO has the latency of the disk, and the budget for background work on it.
	IO *diskio.Disk
	// Reads runs the reads of requests while IO is cold.
	Reads *diskread.Pool
	// Failures has the errors of background work, such as flushes and compactions, which is retried.
	Failures problem.Recurring

	dir      string
	fs       checkedFS
	opts     any // see optionsOf
	db       database
	lock     *pebble.Lock
	log      *zap.Logger
	rare     *zap.Logger // for messages that repeat often
	onFatal  func(error)
	diskFree func() (free, total uint64, err error)
	delay    func() // Config.SyncDelay, or nil

	registerer prometheus.Registerer
	collector  *collector
	etcd       *EtcdMetrics // Config.Etcd

	disk       *disk     // opts.FS without Pebble's health checks
	diskChecks io.Closer // closes these health checks

	compactions *compactions
	index       *keyIndex
	scans       *scanAllowance
	reclaimer   *reclaimer
	quotaBytes  int64 // Config.QuotaBytes
	capacity    int64 // at the start; see Config.capacity

	jobs             sync.WaitGroup
	filling, tidying job
	warmUp           warmUp

	syncs   syncWindow
	written atomic.Uint64 // bytes of all batches committed
	imports atomic.Uint64 // used in the names of imports' directories

	started atomic.Bool // Open has succeeded

	failed     atomic.Pointer[error]        // set once, before onFatal is called
	corruption atomic.Pointer[CorruptError] // the first one found while running
	marked     sync.Once                    // writes the file corruptName
	halted     chan struct{}                // closed when a goroutine of Pebble is blocked permanently
	halting    sync.Once
	working    context.Context // canceled when failed is set, and by Close
	stopWork   context.CancelFunc

	mu struct {
		sync.Mutex
		closed bool
	}
}

// Open opens or creates the engine in cfg.Dir. Besides errors of the file system, it returns *LockedError,
// *FormatError and *CorruptError. Each of these names the directory and says what to do.
func Open(cfg Config) (*Engine, error) {
	cfg = cfg.withDefaults()
	e := &Engine{
		dir: cfg.Dir, onFatal: cfg.OnFatal, diskFree: cfg.DiskFree, delay: cfg.SyncDelay,
		etcd: cfg.Etcd, halted: make(chan struct{}), Reads: new(diskread.Pool), IO: diskio.New(),
	}
	e.fs = checkedFS{cfg.FS, e}
	e.log = cfg.Logger.With(zap.String("engine", cfg.Name), zap.String("dir", cfg.Dir))
	e.Format = &Format{e: e, raising: make(chan struct{}, 1)}
	e.Damage = newDamage(e)
	e.Deletion = newDeletion(e)
	e.rare = seldom(e.log)
	e.index = newKeyIndex(cfg.CacheBytes / indexCacheShare)
	e.filling.run, e.tidying.run = e.fillIndex, e.tidyIndex
	e.reclaimer = newReclaimer(e, cfg.KeepGarbage)
	e.quotaBytes = cfg.QuotaBytes
	e.warmUp.run = func(ctx context.Context) { e.warmUp.flushIfDue(ctx, e) }
	e.working, e.stopWork = context.WithCancel(context.Background())
	if cfg.Dir == "" {
		return nil, errors.New("storage: no data directory given")
	}
	if err := MakeDir(e.fs, cfg.Dir); err != nil {
		return nil, fmt.Errorf("failed to create data directory %s: %w", cfg.Dir, err)
	}
	lock, err := pebble.LockDirectory(cfg.Dir, cfg.FS)
	if err != nil {
		return nil, &LockedError{Dir: cfg.Dir, Cause: err}
	}
	e.lock = lock
	creating, sums, err := e.prepareDir()
	if err != nil {
		return nil, errors.Join(openError(e.dir, cmp.Or(e.Err(), err)), lock.Close())
	}
	e.capacity = cfg.capacity(e.FileSystemFree)
	cfg.fitMemTable(e.capacity)
	e.disk = newDisk(e, sums)
	e.disk.reads = newReadHistogram(cfg.Name)
	e.opts = newOptions(e, cfg)
	fitTables(optionsOf(e), e.capacity)
	e.IO.WorkingBytes = e.workingBytes()
	optionsOf(e).Lock = lock
	if err = e.openPebble(); err == nil {
		err = e.Progress.open(e)
	}
	if err == nil {
		err = e.start(creating)
	}
	if err == nil && !cfg.loading {
		err = e.finishDir()
	}
	if err == nil && cfg.Registerer != nil {
		e.collector = newCollector(e, cfg.Name)
		if err = cfg.Registerer.Register(e.collector); err == nil {
			e.registerer = cfg.Registerer
		}
	}
	if err != nil {
		_ = e.Close() // it would repeat the cause
		return nil, err
	}
	e.disk.opened.Store(true)
	e.disk.tablesChanged()
	e.started.Store(true)
	e.Damage.resume()
	e.compactions.release()
	if cfg.OnFatal != nil { // offline tools acknowledge nothing
		e.wake(&e.disk.presence.job)
	}
	if !creating {
		e.reclaimer.wake() // the last process may have left garbage
	}
	e.log.Info("opened the storage engine", zap.Int64("cache-bytes", cfg.CacheBytes),
		zap.Uint64("memtable-bytes", cfg.MemTableBytes), zap.Int("max-compactions", cfg.MaxCompactions))
	return e, nil
}

// openPebble opens Pebble, and records the checksums of tables that have none yet.
func (e *Engine) openPebble() error {
	if err := optionsOf(e).Validate(); err != nil {
		return fmt.Errorf("invalid storage options: %w", err)
	}
	opts := optionsOf(e).Clone()
	opts.Cache = newCache(opts.CacheSize, runtime.GOMAXPROCS(0))
	defer opts.Cache.Unref()
	e.scans = newScanAllowance(opts)
	var db *pebble.DB
	returned, err := e.unlessHalted(func() (err error) {
		defer func() {
			if p := recover(); p != nil { // Pebble panics on some inconsistent MANIFESTs
				err = panicError(p)
			}
		}()
		db, err = pebble.Open(e.dir, opts)
		return err
	})
	if returned && db != nil {
		e.db = db
	}
	if err = cmp.Or(e.Err(), err); err != nil {
		return openError(e.dir, err)
	}
	levels, err := e.db.SSTables()
	for _, tables := range levels {
		for _, t := range tables {
			e.disk.sums.addTable(e.fs, e.fs.PathJoin(e.dir, tableName(uint64(t.BackingSSTNum))))
		}
	}
	if err == nil {
		err = openError(e.dir, e.checkBlobFiles())
	}
	e.disk.sums.saveTables()
	return e.wrap(err)
}

// start locates known damage, checks the format, and deletes files that a crash has left.
func (e *Engine) start(creating bool) error {
	if err := e.Damage.scanReported(); err != nil {
		return openError(e.dir, err)
	}
	v, ok, err := e.GetNodeValue(formatName)
	switch {
	case err != nil:
		return err
	case ok:
		found, n := binary.Uvarint(v)
		if n <= 0 {
			return e.corrupt("unreadable format version %x", v)
		}
		if found > formatVersion {
			return &FormatError{Dir: e.dir, Found: found}
		}
		e.Format.version.Store(found)
	case !creating:
		return e.corrupt("the format version is missing")
	default:
		if err := e.Format.raise(formatInline); err != nil {
			return err
		}
	}
	smallBlobs, _, err := e.GetNodeValue(smallBlobsName)
	if err != nil {
		return err
	}
	e.Format.smallBlobs.Store(len(smallBlobs) > 0)
	deletionReserve, _, err := e.GetNodeValue(deletionReserveName)
	if err != nil {
		return err
	}
	e.Deletion.reserved.Store(len(deletionReserve) > 0)
	if err := e.reclaimer.retention.load(e); err != nil {
		return err
	}
	return e.fs.RemoveAll(e.importRoot())
}

// Close stops Pebble and releases the directory. It does not flush memtables, because the WAL has their
// content. If the engine has failed, Close returns the cause. Close may be called twice. All views, exports
// and imports must be closed before.
func (e *Engine) Close() error {
	e.mu.Lock()
	closed := e.mu.closed
	e.mu.closed = true
	e.mu.Unlock()
	if closed {
		return nil
	}
	if e.registerer != nil {
		e.registerer.Unregister(e.collector)
	}
	close(e.disk.closing)
	e.stopWork()
	var err error
	if e.db != nil {
		_, err = e.unlessHalted(func() error {
			e.Reads.Close()
			e.jobs.Wait()
			return e.db.Close()
		})
	}
	e.markCorrupt() // waits for a reader that is still writing the mark
	return errors.Join(e.Err(), e.wrap(err), e.diskChecks.Close(), e.disk.sums.close(), e.lock.Close())
}

// GetNodeValue returns a value of the node's own metadata.
func (e *Engine) GetNodeValue(name string) ([]byte, bool, error) {
	return e.get(appendNodeKey(nil, name))
}

// SetNodeValue stores a value of the node's own metadata, with a sync.
func (e *Engine) SetNodeValue(name string, v []byte) error {
	b := e.NewBatch()
	defer b.Close()
	b.key = appendNodeKey(b.key[:0], name)
	b.set(b.key, v)
	return b.Commit(true)
}

// quarantineName is the node's value that names a range's quarantined replica. Earlier releases ignore it. Replica
// IDs are never reused, so a value that outlives its replica means nothing.
func quarantineName(r ids.RangeID) string { return "quarantine/" + strconv.FormatUint(uint64(r), 10) }

// SetQuarantined records that a replica is inconsistent with the others of its range. Replica 0 ends the quarantine.
func (b *Batch) SetQuarantined(r ids.RangeID, replica ids.ReplicaID) {
	b.key = appendNodeKey(b.key[:0], quarantineName(r))
	b.set(b.key, strconv.AppendUint(nil, uint64(replica), 10))
}

// Quarantined reports whether SetQuarantined has recorded a replica, or Damage affects it.
func (e *Engine) Quarantined(r ids.RangeID, replica ids.ReplicaID) (bool, error) {
	if e.Damage.pending() {
		if s, ok, err := e.Range(r); err != nil || ok && e.Damage.Affects(s.Descriptor.Span) {
			return err == nil, err
		}
	}
	v, _, err := e.GetNodeValue(quarantineName(r))
	return string(v) == strconv.FormatUint(uint64(replica), 10), err
}

// get returns a copy of the value of one engine key.
func (e *Engine) get(key []byte) ([]byte, bool, error) {
	v, closer, err := e.db.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return nil, false, nil
	}
	if err != nil {
		return nil, false, e.wrap(err)
	}
	out := append([]byte{}, v...)
	return out, true, closer.Close()
}

// Flush writes the memtables to tables. It waits until that is done, or until the engine fails or closes, because Pebble
// retries a failing flush forever.
func (e *Engine) Flush() error {
	return e.guard(func() error {
		flushed, err := e.db.AsyncFlush()
		if err != nil {
			return err
		}
		select {
		case <-flushed:
			return nil
		case <-e.working.Done():
			return cmp.Or(e.Err(), ErrClosed)
		}
	})
}

package storage

import (
	"math/bits"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/prometheus/client_golang/prometheus"
)

// Metrics has the numbers of an engine that other packages and operators use.
type Metrics struct {
	DiskBytes                 int64 // used on the disk
	MemTableBytes, WALBytes   uint64
	CacheBytes                int64
	CacheHits, CacheMisses    int64
	Flushes, Compactions      int64
	CompactionsRunning        int64
	CompactionDebtBytes       uint64
	CompactedBytes            uint64 // written by compactions
	FlushedBytes              uint64
	L0Files, L0Sublevels      int64
	ReadAmplification         int
	SyncP50, SyncP99          time.Duration
	IngestedBytes, WALWritten uint64
}

// Levels describes the levels of the engine, in Pebble's words.
func (e *Engine) Levels() string { return e.db.Metrics().String() }

// Metrics returns the present numbers. It holds Pebble's lock for some microseconds.
func (e *Engine) Metrics() Metrics { return e.metrics(e.db.Metrics()) }

func (e *Engine) metrics(m *pebble.Metrics) Metrics {
	p50, p99 := e.SyncLatency()
	total := m.Total()
	blobsCompacted := total.BlobBytesCompacted - total.BlobBytesFlushed // Pebble counts flushes in both
	// Pebble's count of local blob files omits those that existed at Open (cockroachdb/pebble#5493).
	disk := m.DiskSpaceUsage() - m.BlobFiles.Local.LiveSize + m.BlobFiles.LiveSize
	return Metrics{
		DiskBytes:           int64(disk),
		MemTableBytes:       m.MemTable.Size,
		WALBytes:            m.WAL.Size,
		CacheBytes:          m.BlockCache.Size,
		CacheHits:           m.BlockCache.Hits,
		CacheMisses:         m.BlockCache.Misses,
		Flushes:             m.Flush.Count,
		Compactions:         m.Compact.Count,
		CompactionsRunning:  m.Compact.NumInProgress,
		CompactionDebtBytes: m.Compact.EstimatedDebt,
		CompactedBytes:      total.TableBytesCompacted + blobsCompacted,
		FlushedBytes:        m.Levels[0].TableBytesFlushed + total.BlobBytesFlushed, // the total would include the WAL
		IngestedBytes:       total.TableBytesIngested,
		WALWritten:          m.WAL.BytesWritten,
		L0Files:             m.Levels[0].TablesCount,
		L0Sublevels:         int64(m.Levels[0].Sublevels),
		ReadAmplification:   m.ReadAmp(),
		SyncP50:             p50,
		SyncP99:             p99,
	}
}

// Written returns how many bytes were committed since the engine was opened, with log entries and their
// effects. It costs nothing, and shows whether Size can have changed much.
func (e *Engine) Written() uint64 { return e.written.Load() }

// EtcdMetrics are the metrics that etcd has of its disk, under etcd's names. The engines of a node share
// them.
type EtcdMetrics struct {
	syncs, commits prometheus.Histogram
	slow           prometheus.Counter
}

// slowApply is the time from which on etcd counts an apply as slow.
const slowApply = 100 * time.Millisecond

func (m *EtcdMetrics) observeCommit(d time.Duration) {
	m.commits.Observe(d.Seconds())
	if d > slowApply {
		m.slow.Inc()
	}
}

// NewEtcdMetrics registers the metrics; reg may be nil. The buckets are etcd's, 1 ms to 8.2 s.
func NewEtcdMetrics(reg prometheus.Registerer) *EtcdMetrics {
	histogram := func(name, help string) prometheus.Histogram {
		return prometheus.NewHistogram(prometheus.HistogramOpts{
			Namespace: "etcd", Subsystem: "disk", Name: name, Help: help,
			Buckets: prometheus.ExponentialBuckets(0.001, 2, 14),
		})
	}
	m := &EtcdMetrics{
		syncs: histogram("wal_fsync_duration_seconds", "Duration of WAL writes and syncs."),
		commits: histogram("backend_commit_duration_seconds",
			"Time to apply a batch to an engine, including stalls for flushes and compactions."),
		slow: prometheus.NewCounter(prometheus.CounterOpts{
			Namespace: "etcd", Subsystem: "server", Name: "slow_apply_total",
			Help: "Batches that took more than 100 ms to apply to an engine.",
		}),
	}
	if reg != nil {
		reg.MustRegister(m.syncs, m.commits, m.slow)
	}
	return m
}

func (e *Engine) observeSync(d time.Duration) {
	e.syncs.observe(d)
	e.IO.ObserveSync(d)
	if e.etcd != nil {
		e.etcd.syncs.Observe(d.Seconds())
	}
	if e.collector != nil {
		e.collector.syncs.Observe(d.Seconds())
	}
}

// SyncLatency returns the median and the 99th percentile of synced commits in the last 30 to 60 seconds.
func (e *Engine) SyncLatency() (p50, p99 time.Duration) {
	return e.syncs.quantiles()
}

// syncWindow counts durations in two windows of 30 s each. Each bucket is an eighth larger than the one
// before.
type syncWindow struct {
	mu struct {
		sync.Mutex
		began     time.Time
		now, past [8 * 40]uint32
	}
}

const syncWindowLength = 30 * time.Second

func (w *syncWindow) observe(d time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.rotateLocked()
	w.mu.now[bucketOf(d)]++
}

func (w *syncWindow) rotateLocked() {
	switch age := time.Since(w.mu.began); {
	case age < syncWindowLength:
		return
	case age < 2*syncWindowLength:
		w.mu.past = w.mu.now
	default:
		clear(w.mu.past[:])
	}
	clear(w.mu.now[:])
	w.mu.began = time.Now()
}

func (w *syncWindow) quantiles() (p50, p99 time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.rotateLocked()
	var total uint64
	for i := range w.mu.now {
		total += uint64(w.mu.now[i]) + uint64(w.mu.past[i])
	}
	var seen uint64
	for i := range w.mu.now {
		n := uint64(w.mu.now[i]) + uint64(w.mu.past[i])
		if n == 0 {
			continue
		}
		seen += n
		if p50 == 0 && 2*seen >= total {
			p50 = bucketTop(i)
		}
		if 100*seen >= 99*total {
			return p50, bucketTop(i)
		}
	}
	return 0, 0
}

// bucketOf returns the bucket of a duration. Each power of two of nanoseconds has eight buckets.
func bucketOf(d time.Duration) int {
	n := uint64(max(d, 8))
	exp := bits.Len64(n) - 4 // n >> exp is 8 … 15
	return min(exp*8+int(n>>exp)-8, 8*40-1)
}

func bucketTop(i int) time.Duration { return time.Duration(i%8+9) << (i / 8) }

// collector reports the metrics to Prometheus.
type collector struct {
	e      *Engine
	series []series
	syncs  prometheus.Histogram
}

type series struct {
	desc *prometheus.Desc
	kind prometheus.ValueType
	get  func(m *Metrics) float64
}

func newReadHistogram(engine string) prometheus.Histogram {
	return prometheus.NewHistogram(prometheus.HistogramOpts{
		Name: "pontoon_storage_read_duration_seconds", ConstLabels: prometheus.Labels{"engine": engine},
		Help:    "Duration of random reads that missed the block cache and the page cache.",
		Buckets: prometheus.ExponentialBuckets(50e-6, 2, 17),
	})
}

func newCollector(e *Engine, name string) *collector {
	c := &collector{e: e}
	labels := prometheus.Labels{"engine": name}
	c.syncs = prometheus.NewHistogram(prometheus.HistogramOpts{
		Name: "pontoon_storage_sync_duration_seconds", Help: "Duration of synced commits.", ConstLabels: labels,
		Buckets: prometheus.ExponentialBuckets(50e-6, 2, 17), // 50 µs … 3.3 s
	})
	add := func(kind prometheus.ValueType, name, help string, get func(m *Metrics) float64) {
		c.series = append(c.series, series{
			desc: prometheus.NewDesc("pontoon_storage_"+name, help, nil, labels), kind: kind, get: get,
		})
	}
	counter, gauge := prometheus.CounterValue, prometheus.GaugeValue
	add(gauge, "disk_bytes", "Disk space used, in bytes.", func(m *Metrics) float64 { return float64(m.DiskBytes) })
	add(gauge, "memtable_bytes", "Bytes in memtables.", func(m *Metrics) float64 { return float64(m.MemTableBytes) })
	add(gauge, "wal_bytes", "Live bytes in the WAL.", func(m *Metrics) float64 { return float64(m.WALBytes) })
	add(counter, "wal_written_bytes_total", "Bytes written to the WAL.", func(m *Metrics) float64 { return float64(m.WALWritten) })
	add(gauge, "cache_bytes", "Bytes in the block cache.", func(m *Metrics) float64 { return float64(m.CacheBytes) })
	add(counter, "cache_hits_total", "Block cache hits.", func(m *Metrics) float64 { return float64(m.CacheHits) })
	add(counter, "cache_misses_total", "Block cache misses.", func(m *Metrics) float64 { return float64(m.CacheMisses) })
	add(counter, "flushes_total", "Memtable flushes.", func(m *Metrics) float64 { return float64(m.Flushes) })
	add(counter, "flushed_bytes_total", "Bytes written by flushes.", func(m *Metrics) float64 { return float64(m.FlushedBytes) })
	add(counter, "compactions_total", "Engine compactions.", func(m *Metrics) float64 { return float64(m.Compactions) })
	add(gauge, "compactions_running", "Engine compactions in progress.", func(m *Metrics) float64 { return float64(m.CompactionsRunning) })
	add(gauge, "compaction_debt_bytes", "Estimated engine compaction debt, in bytes.", func(m *Metrics) float64 { return float64(m.CompactionDebtBytes) })
	add(counter, "compacted_bytes_total", "Bytes written by engine compactions.", func(m *Metrics) float64 { return float64(m.CompactedBytes) })
	add(gauge, "garbage_bytes", "Estimated disk space of deleted data that is not freed yet, in bytes.",
		func(*Metrics) float64 { return float64(e.reclaimer.garbageBytes.Load()) })
	add(gauge, "excess_garbage_bytes", "Estimated garbage beyond what the engine allows, and is therefore freeing, in bytes.",
		func(*Metrics) float64 { return float64(e.reclaimer.excessBytes.Load()) })
	add(gauge, "deletion_cost_bytes", "Estimated disk space that deleting all keys would take, and that is reserved for it, in bytes.",
		func(*Metrics) float64 { return float64(e.Deletion.Bytes()) })
	add(counter, "ingested_bytes_total", "Bytes ingested from snapshots.", func(m *Metrics) float64 { return float64(m.IngestedBytes) })
	add(gauge, "l0_files", "Tables in level 0.", func(m *Metrics) float64 { return float64(m.L0Files) })
	add(gauge, "l0_sublevels", "Sublevels of level 0.", func(m *Metrics) float64 { return float64(m.L0Sublevels) })
	add(gauge, "read_amplification", "Read amplification: tables that a read may have to search.", func(m *Metrics) float64 { return float64(m.ReadAmplification) })
	add(gauge, "sync_p50_seconds", "Median duration of synced commits over the last minute.", func(m *Metrics) float64 { return m.SyncP50.Seconds() })
	add(gauge, "sync_p99_seconds", "99th percentile duration of synced commits over the last minute.", func(m *Metrics) float64 { return m.SyncP99.Seconds() })
	add(gauge, "corrupt_files", "Corrupt tables and blob files that await repair, or were found in the last 24 hours.",
		func(*Metrics) float64 { return float64(len(e.Damage.Files())) })
	return c
}

func (c *collector) Describe(ch chan<- *prometheus.Desc) {
	for _, s := range c.series {
		ch <- s.desc
	}
	c.syncs.Describe(ch)
	c.e.disk.reads.Describe(ch)
}

func (c *collector) Collect(ch chan<- prometheus.Metric) {
	m := c.e.Metrics()
	for _, s := range c.series {
		ch <- prometheus.MustNewConstMetric(s.desc, s.kind, s.get(&m))
	}
	c.syncs.Collect(ch)
	c.e.disk.reads.Collect(ch)
}

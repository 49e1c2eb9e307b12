package storage

import (
	"errors"
	"fmt"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// pebbleLogger writes Pebble's log messages to the engine's log.
type pebbleLogger struct{ e *Engine }

func (l pebbleLogger) Infof(format string, args ...any) {
	if l.e.log.Core().Enabled(zap.DebugLevel) {
		l.e.log.Debug(fmt.Sprintf(format, args...))
	}
}

func (l pebbleLogger) Errorf(format string, args ...any) {
	l.e.rare.Warn("storage engine reported an error", zap.String("what", fmt.Sprintf(format, args...)))
}

// Fatalf never returns: Pebble undoes nothing before the call, and would go on to destroy the store. Write
// errors do not get here (see disk), which leaves violations of Pebble's own invariants.
func (l pebbleLogger) Fatalf(format string, args ...any) {
	err := fmt.Errorf(format, args...)
	for _, a := range args {
		if cause, ok := a.(error); ok { // so that errors.Is finds ENOSPC
			err = fmt.Errorf("%v: %w", err, cause)
			break
		}
	}
	l.e.halt(err)
}

// rareEvery is the interval in which the log has the same message of a failing engine once. Otherwise it
// might appear hundreds of times a second.
const rareEvery = 10 * time.Second

// seldom returns a logger that drops recently logged messages.
func seldom(l *zap.Logger) *zap.Logger {
	return l.WithOptions(zap.WrapCore(func(c zapcore.Core) zapcore.Core {
		return zapcore.NewSamplerWithOptions(c, rareEvery, 1, 0)
	}))
}

// eventListener logs events that are useful to an operator. Pebble retries failed flushes and compactions,
// after a pause (see disk). Corruption goes to Damage, and a log that cannot be written is final.
func (e *Engine) eventListener() *pebble.EventListener {
	return &pebble.EventListener{
		BackgroundError: func(err error) {
			if errors.Is(err, pebble.ErrCancelledCompaction) {
				return // a snapshot has replaced its tables
			}
			if pebble.IsCorruptionError(err) {
				if e.Damage.met(err); e.Err() != nil {
					e.disk.failed()
				}
				return
			}
			e.disk.failed()
			e.Failures.Note(err)
			e.rare.Error("storage engine background job failed; will retry", zap.Error(err))
		},
		FlushEnd: func(i pebble.FlushInfo) {
			e.reclaimer.wake()
			if i.Err == nil {
				e.disk.written()
				e.disk.tablesChanged()
			} else if i.Ingest && e.Err() != nil && !e.started.Load() {
				e.halt(e.Err()) // Pebble's Open would retry it forever; later, Close ends the retries
			}
		},
		TableIngested: func(pebble.TableIngestInfo) {
			e.disk.tablesChanged()
			e.reclaimer.wake()
		},
		TableStatsLoaded: func(pebble.TableStatsInfo) { e.reclaimer.wake() },
		CompactionBegin:  e.reclaimer.rewriter.compactionBegins,
		TableCreated:     func(i pebble.TableCreateInfo) { e.reclaimer.rewriter.limitTaken(i.JobID) },
		CompactionEnd: func(i pebble.CompactionInfo) {
			e.reclaimer.rewriter.limitTaken(i.JobID)
			e.disk.tablesChanged()
			if i.Err == nil {
				e.reclaimer.wake()
			}
		},
		WALCreated: func(i pebble.WALCreateInfo) {
			if i.Err != nil {
				e.halt(i.Err) // Pebble would panic below a deferred unlock of a mutex that it does not hold
			}
		},
		ManifestCreated: func(i pebble.ManifestCreateInfo) {
			if i.Err == nil && !e.disk.frozen() {
				e.disk.sums.manifestSwitched()
			}
		},
		DataCorruption: e.Damage.metInTable,
		DiskSlow: func(i pebble.DiskSlowInfo) {
			e.rare.Warn("slow disk operation", zap.String("what", i.String()))
		},
		WriteStallBegin: func(i pebble.WriteStallBeginInfo) {
			e.log.Warn("writes stalled until compactions catch up", zap.String("reason", i.Reason))
		},
		WriteStallEnd: func() { e.log.Info("write stall ended") },
		LowDiskSpace: func(i pebble.LowDiskSpaceInfo) {
			e.rare.Warn("low disk space", zap.String("what", i.String()))
		},
	}
}

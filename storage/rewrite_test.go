package storage

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"
)

// TestOversizedCompactionBesideStep: a step begins between the start of a compaction that has no room for its values, and
// that compaction's request for the depth limit.
func TestOversizedCompactionBesideStep(t *testing.T) {
	const oversizedJob, stepJob = -1, -2 // unlike those of Pebble's own jobs
	for name, settle := range map[string]func(*pebble.EventListener){
		"it creates a table": func(l *pebble.EventListener) { l.TableCreated(pebble.TableCreateInfo{JobID: oversizedJob}) },
		"it ends":            func(l *pebble.EventListener) { l.CompactionEnd(pebble.CompactionInfo{JobID: oversizedJob}) },
		"it stalls":          func(*pebble.EventListener) { time.Sleep(limitRequestDelayMax) },
	} {
		t.Run(name, func(t *testing.T) {
			withTightStore(t, tightStoreBytes, 0, func(t *testing.T, s *tightStore) {
				s.set(0, 100)
				check(t, s.e.Flush())
				synctest.Wait() // a compaction that the flush has started would count as oversized too
				var table pebble.TableInfo
				for _, level := range must(s.e.db.SSTables()) {
					if len(level) > 0 {
						table = level[0].TableInfo
					}
				}
				rewriter, events := s.e.reclaimer.rewriter, optionsOf(s.e).EventListener
				rewriter.setRoom(-tightStoreBytes)
				events.CompactionBegin(pebble.CompactionInfo{JobID: oversizedJob})

				rewriter.current.Store(&step{marker: wholePrefixes(table.Smallest.UserKey, table.Largest.UserKey)})
				defer rewriter.current.Store(nil)
				events.CompactionBegin(pebble.CompactionInfo{JobID: stepJob, Input: []pebble.LevelInfo{{Tables: []pebble.TableInfo{table}}}})
				if limit := s.e.separationPolicy().MaxBlobReferenceDepth; limit != neverCopy {
					t.Errorf("the oversized compaction may get the limit %d", limit)
				}

				settle(events)
				if limit := s.e.separationPolicy().MaxBlobReferenceDepth; limit != alwaysCopy {
					t.Errorf("afterwards, the step gets the limit %d, want %d", limit, alwaysCopy)
				}
			})
		})
	}
}

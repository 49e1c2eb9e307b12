package prevkv

import (
	"context"
	"errors"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
	"github.com/pontoon-kv/pontoon/watch/internal/allowance"
	"github.com/pontoon-kv/pontoon/watch/internal/event"
	"github.com/pontoon-kv/pontoon/watch/internal/work"
	"go.uber.org/zap"
)

// Source is the part of watch.Source that this package needs.
type Source interface {
	Locate(ctx context.Context, span ids.Span) ([]*ids.Descriptor, error)
	Previous(ctx context.Context, d *ids.Descriptor, key []byte, rev ids.Revision) (*event.Event, error)
	PreviousPage(ctx context.Context, d *ids.Descriptor, keys [][]byte, rev ids.Revision) ([]*event.Event, error)
}

// Config is what a Store depends on.
type Config struct {
	Source     Source
	Memory     *budget.Broker
	Buffers    *budget.Buffers // charged for the fetched values that events keep
	PageMemory *allowance.Allowance
	Pool       *work.Pool // reads pages
	Helpers    *work.Helpers
	AheadBytes int64 // how far a Reader fetches ahead of its client
	Log        *zap.Logger
}

// Store has the previous versions that a node's streams share. It is safe for concurrent use.
type Store struct {
	cfg   Config
	pages pageCache
}

// NewStore returns an empty store. Its owner calls Expire regularly.
func NewStore(cfg Config) *Store {
	return &Store{cfg: cfg, pages: pageCache{src: cfg.Source, memory: cfg.PageMemory}}
}

// Expire drops the pages that were last used at or before a time.
func (s *Store) Expire(before time.Time) { s.pages.expire(before) }

// Reserve is Grow on Config.PageMemory, but makes room by evicting pages.
func (s *Store) Reserve(reserved *int64, need, want int64) error {
	s.pages.mu.Lock()
	defer s.pages.mu.Unlock()
	return s.pages.reserveLocked(reserved, need, want)
}

// OverdueError says that an event's previous version was not fetched in time.
type OverdueError struct {
	ev   *event.Event
	page *page // the page that was awaited, if any
}

func (*OverdueError) Error() string { return "timed out fetching a previous version" }

// Probe reports whether an overdue version can be read now, or is gone. If so, took is how long a fetch may take.
func (s *Store) Probe(ctx context.Context, overdue *OverdueError) (took time.Duration, ok bool) {
	begun := time.Now()
	if _, err := previousOnce(ctx, s.cfg.Source, overdue.ev); err != nil && !compacted(err) {
		return 0, false
	}
	took = time.Since(begun)
	if p := overdue.page; p != nil {
		select {
		case <-p.done:
			took = max(took, p.took)
		case <-ctx.Done():
		}
	}
	return took, true
}

func compacted(err error) bool { return errors.As(err, new(*kvevent.CompactedError)) }

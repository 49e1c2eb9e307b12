package audit

import (
	"cmp"
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
)

const (
	// ringSize is how many records may wait for the writer. At 100,000 a second the ring bridges 650 ms in
	// which the disk does not answer. A record takes about 300 bytes there, which makes 20 MiB. If each had
	// four long keys without a printable byte, it would be ten times as much.
	ringSize = 65536
	// gatherTime is how long the writer lets records come in before it writes them together. A process that
	// is killed loses those of this time.
	gatherTime = 100 * time.Millisecond
	// lineBytes is enough for most lines.
	lineBytes = 256
)

// Config configures a Log.
type Config struct {
	Level Level
	FS    vfs.FS
	Dir   string // for the files; made with the first record
	Node  string // the node's name
	ID    ids.NodeID
	// Spare returns how many bytes may be written to the disk before the node counts as full. The log stops
	// before that, because the node's data need the space more.
	Spare      func() int64
	Logger     *zap.Logger
	Registerer prometheus.Registerer
}

// Log is the audit log of one node.
type Log struct {
	cfg   Config
	node  string             // the field with the node's name, as in each line
	lines sync.Pool          // of *entry
	ring  chan *entry        // records on their way to the writer
	asked chan chan struct{} // has the writer write at once; it closes the channel that it got
	read  chan struct{}      // a token for the query that reads the files
	files files
	seal  seal

	inheriting chan struct{} // a token for the call of Inherit that is running

	second atomic.Pointer[second] // of the newest lines
	lost   atomic.Int64           // records that no line has counted yet
	failed atomic.Pointer[error]  // see Err

	lostTotal prometheus.Counter
	cancel    context.CancelFunc
	ended     <-chan struct{} // closed by Close
	wg        sync.WaitGroup  // the writer
}

// Err returns the error of the last write to the files. A pause for lack of space does not count: disk usage is reported anyway.
func (l *Log) Err() error {
	if err := l.failed.Load(); err != nil && !errors.Is(*err, errNoSpace) {
		return *err
	}
	return nil
}

// entry is a record on its way to the writer.
type entry struct {
	line    []byte
	refused bool
	by      caller
}

// New starts the log. It touches no file before the first record.
func New(cfg Config) *Log {
	cfg.Level = cmp.Or(cfg.Level, Changes)
	l := &Log{
		cfg: cfg, node: string(appendField(nil, "node", cfg.Node)),
		lines: sync.Pool{New: func() any { return &entry{line: make([]byte, 0, lineBytes)} }},
		ring:  make(chan *entry, ringSize),
		asked: make(chan chan struct{}), read: make(chan struct{}, 1),
		inheriting: make(chan struct{}, 1),
		files:      files{fs: cfg.FS, dir: cfg.Dir, bytesMax: fileBytesMax},
		lostTotal: prometheus.NewCounter(prometheus.CounterOpts{
			Namespace: "pontoon", Subsystem: "audit", Name: "lost_total",
			Help: "Audit records dropped because the disk was full or too slow.",
		}),
	}
	cfg.Registerer.MustRegister(l.lostTotal)
	var ctx context.Context
	ctx, l.cancel = context.WithCancel(context.Background())
	l.ended = ctx.Done()
	if cfg.Level == Off {
		l.cancel()
		return l
	}
	l.wg.Go(func() {
		tasks.Supervise(ctx, cfg.Logger, "audit log", func(ctx context.Context) { (&writer{log: l}).run(ctx) })
	})
	return l
}

// Close writes the records that wait, and returns when the writer has ended. It may be called twice.
func (l *Log) Close() error {
	l.cancel()
	l.wg.Wait()
	return nil
}

// Record writes down a call if the level wants it. It does not block, and keeps nothing of the messages.
func (l *Log) Record(c Call) {
	if !l.Wants(&c) {
		return
	}
	code, outcome := outcomeOf(c.Err)
	refused := outcome == Refused
	e := l.lines.Get().(*entry)
	e.line = l.appendLine(e.line[:0], &c, code, outcome)
	e.refused, e.by = refused, caller{}
	if refused {
		e.by = callerOf(&c)
		// Refused clients may repeat their calls as fast as they can. They must not displace other records.
		if len(l.ring) > ringSize/2 {
			l.lose(e)
			return
		}
	}
	select {
	case l.ring <- e:
	default:
		l.lose(e)
	}
}

// Wants reports whether Record would write a line for a call. It looks at nothing that tells of the client.
func (l *Log) Wants(c *Call) bool {
	if l.cfg.Level == Off {
		return false
	}
	if c.Err != nil {
		if _, outcome := outcomeOf(c.Err); outcome == Refused {
			return true
		}
	}
	switch LevelOf(c.Method) {
	case Off:
		return false
	case Writes:
		return l.cfg.Level == Writes
	}
	return !onlyReads(c.Request)
}

func (l *Log) lose(e *entry) {
	l.lost.Add(1)
	l.lostTotal.Inc()
	l.lines.Put(e)
}

// caller is a client whose calls are refused: a user, or an address if the client has not said which user
// it is.
type caller struct{ user, host string }

func callerOf(c *Call) caller {
	if c.User != "" {
		return caller{user: c.User}
	}
	host, _, err := net.SplitHostPort(c.Address)
	if err != nil {
		host = c.Address
	}
	return caller{host: host}
}

package audit

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/observe/loglines/logqueue"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
)

// gatherTime is how long the writer lets records come in before it writes them together. A process that is killed loses
// those of this time. Administrative records do not wait.
const gatherTime = 100 * time.Millisecond

// Config configures a Log.
type Config struct {
	Level Level
	// Reads are the key prefixes whose reads are recorded, at any level but Off.
	Reads []string
	// Copy gets every line as well, unless it is nil. It may block: then it misses lines.
	Copy io.Writer
	FS   vfs.FS
	Dir  string // for the files; made with the first record
	Node string // the node's name
	ID   ids.NodeID
	// NodeName returns the name of any node, or "". It must not block.
	NodeName func(ids.NodeID) string
	// Spare returns how many bytes may be written to the disk before the node counts as full. The log stops
	// before that, because the node's data need the space more.
	Spare      func() int64
	Logger     *zap.Logger
	Registerer prometheus.Registerer
}

// Log is the audit log of one node.
type Log struct {
	cfg      Config
	node     string             // the field with the node's name, as in each line
	reads    []ids.Span         // of Config.Reads
	encoders sync.Pool          // of *encoder
	ring     *ring              // records on their way to the writer
	asked    chan chan struct{} // has the writer write at once; it closes the channel that it got
	read     chan struct{}      // a token for the query that reads the files
	files    files              // all records
	copy     *logqueue.Output   // nil: there is no Config.Copy
	seal     seal

	adminFiles    syncedFiles // root's changes again
	operatorFiles syncedFiles // operators' changes again
	budgets       budgets

	inheriting chan struct{} // a token for the call of Inherit that is running

	second atomic.Pointer[second] // of the newest lines
	seq    atomic.Int64           // the number of the last line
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
	return cmp.Or(l.adminFiles.err(), l.operatorFiles.err())
}

// CopyErr returns why lines do not reach Config.Copy, or nil.
func (l *Log) CopyErr() error {
	if l.copy == nil {
		return nil
	}
	return l.copy.Err()
}

// New starts the log. It touches no file before the first record.
func New(cfg Config) *Log {
	cfg.Level = cmp.Or(cfg.Level, Changes)
	l := &Log{
		cfg: cfg, node: string(appendField(nil, "node", cfg.Node)),
		reads:    prefixSpans(cfg.Reads),
		encoders: sync.Pool{New: func() any { return new(encoder) }},
		ring:     newRing(),
		asked:    make(chan chan struct{}), read: make(chan struct{}, 1),
		inheriting:    make(chan struct{}, 1),
		files:         files{fs: cfg.FS, dir: cfg.Dir, bytesMax: fileBytesMax},
		adminFiles:    newSyncedFiles(cfg, adminDir),
		operatorFiles: newSyncedFiles(cfg, adminDir, operatorDir),
		budgets:       budgets{refilled: map[string]time.Time{}},
		lostTotal: prometheus.NewCounter(prometheus.CounterOpts{
			Namespace: "pontoon", Subsystem: "audit", Name: "lost_total",
			Help: "Audit records dropped because the disk was full or too slow.",
		}),
	}
	if cfg.Copy != nil {
		l.copy = logqueue.NewOutput(cfg.Copy, nil) // a gap shows in the numbers of the lines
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
	if l.copy != nil {
		_ = l.copy.Sync() // a blocked reader must not fail the shutdown; the files have the lines
	}
	return nil
}

// Record writes down a call if the level wants it. It does not block, and keeps nothing of the messages.
func (l *Log) Record(c Call) {
	if !l.Wants(&c) {
		return
	}
	code, outcome := outcomeOf(c.Err)
	e := entry{class: traffic}
	switch {
	case outcome == Refused:
		e.class = refusal
		e.by = callerOf(&c)
	case isAdministrative(&c, outcome) && c.Operator:
		e.class = operatorChange
	case isAdministrative(&c, outcome):
		e.class = rootChange
	}
	if c.Charged > 0 && e.class != operatorChange {
		l.budgets.refund(c.User, c.Charged)
	}
	enc := l.encoders.Get().(*encoder)
	e.lines = bytes.Clone(l.encode(enc, &c, code, outcome))
	l.encoders.Put(enc)
	if !l.ring.push(e) {
		l.lose()
	}
}

// Wants reports whether Record would write a line for a call. It looks at nothing that tells of the client.
func (l *Log) Wants(c *Call) bool {
	if l.cfg.Level == Off {
		return false
	}
	if IsRefusal(c.Err) {
		return true
	}
	switch LevelOf(c.Method) {
	case Off:
		return l.WantsRead(c.Request) && l.showsAuditedKeys(c.Response)
	case Writes:
		return l.cfg.Level == Writes || l.WantsRead(c.Request)
	}
	return !onlyReads(c.Request)
}

func (l *Log) lose() {
	l.lost.Add(1)
	l.lostTotal.Inc()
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

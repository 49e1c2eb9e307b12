package sim

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// Verbose is the level from which on the nodes' logs go to standard error. Tests set it from a flag.
var Verbose = zapcore.InvalidLevel

// printedMax bounds the lines that a failed test prints.
const printedMax = 200

// logs collects the nodes' logs, with the time since the start of the cluster. It writes each line to a file at
// once, so that a run leaves its logs behind even if it panics or hangs.
type logs struct {
	start time.Time
	dir   string
	// all has every line. schedule has only those of the test itself: its faults and changes.
	all, schedule *os.File

	mu    sync.Mutex
	lines []string // guarded by mu: the newest lines
	// violation is the first line at level DPanic, with which a node reports a broken invariant that it survives.
	violation string // guarded by mu

	// tampered says that the test has changed a replica's data behind its back, so its statistics may be wrong.
	tampered atomic.Bool
	// genuine says that no disk has been rolled back or copied, so a node must not even log that suspicion.
	genuine atomic.Bool
}

func newLogs(t testing.TB, seed uint64) *logs {
	test, _, _ := strings.Cut(t.Name(), "/")
	dir, err := os.MkdirTemp("", fmt.Sprintf("pontoon-sim-%s-%d-", test, seed))
	if err != nil {
		t.Fatal(err)
	}
	l := &logs{start: time.Now(), dir: dir}
	if l.all, err = os.Create(filepath.Join(dir, "nodes.log")); err == nil {
		l.schedule, err = os.Create(filepath.Join(dir, "schedule.log"))
	}
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// logger returns the logger of a node. 0 is the test itself.
func (l *logs) logger(i int) *zap.Logger {
	return zap.New(&logCore{logs: l, node: i, enc: zapcore.NewConsoleEncoder(zapcore.EncoderConfig{MessageKey: "M"})})
}

func (l *logs) add(node int, level zapcore.Level, at time.Time, text string) {
	who := "test"
	if node > 0 {
		who = fmt.Sprintf("n%d", node)
	}
	line := fmt.Sprintf("%10.4f %-4s %-5s %s", at.Sub(l.start).Seconds(), who, level.CapitalString(), text)
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.lines) >= 2*printedMax {
		l.lines = append(l.lines[:0], l.lines[printedMax:]...)
	}
	l.lines = append(l.lines, line)
	_, _ = fmt.Fprintln(l.all, line) // a test does not depend on its log
	if node == 0 {
		_, _ = fmt.Fprintln(l.schedule, line)
	}
	// Every replica check, including those of compareReplicas, compares the stored statistics with a scan.
	wrongStats := strings.HasPrefix(text, "replica statistics differ") && !l.tampered.Load()
	falseAlarm := l.genuine.Load() && strings.Contains(text, "an old copy")
	// A backup that gets its versions out of order is retried on another node, which would hide the faulty read.
	disorder := strings.Contains(text, "versions are out of order")
	broken := level >= zapcore.DPanicLevel || wrongStats || falseAlarm || disorder
	if broken && l.violation == "" {
		l.violation = line
	}
	if Verbose != zapcore.InvalidLevel && level >= Verbose {
		fmt.Fprintln(os.Stderr, line)
	}
}

// finish fails the test if a node has reported a broken invariant. If the test has failed, it prints the end of
// the log and keeps the files.
func (l *logs) finish(t testing.TB) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.violation != "" {
		t.Errorf("sim: a node reported a broken invariant: %s", l.violation)
	}
	_, _ = l.all.Close(), l.schedule.Close()
	if !t.Failed() {
		_ = os.RemoveAll(l.dir)
		return
	}
	t.Logf("sim: the end of the log:\n%s", strings.Join(l.lines[max(0, len(l.lines)-printedMax):], "\n"))
	t.Logf("sim: the fault schedule and the logs are in %s", l.dir)
}

// logCore is a zap core that adds to the logs.
type logCore struct {
	logs *logs
	node int
	enc  zapcore.Encoder
}

func (c *logCore) Enabled(l zapcore.Level) bool { return l >= zapcore.DebugLevel }

func (c *logCore) With(fields []zapcore.Field) zapcore.Core {
	enc := c.enc.Clone()
	for _, f := range fields {
		f.AddTo(enc)
	}
	return &logCore{logs: c.logs, node: c.node, enc: enc}
}

func (c *logCore) Check(e zapcore.Entry, ce *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	return ce.AddCore(e, c)
}

func (c *logCore) Write(e zapcore.Entry, fields []zapcore.Field) error {
	b, err := c.enc.EncodeEntry(e, fields)
	if err != nil {
		return err
	}
	c.logs.add(c.node, e.Level, e.Time, strings.TrimSpace(b.String()))
	b.Free()
	return nil
}

func (c *logCore) Sync() error { return nil }

// Package loglines stands between a program's logger and its outputs. Of equal lines it lets a few pass each
// second and counts the others. It keeps the last lines in memory, and it can change the log's level for a
// while.
//
// Make one Lines for a process, and give its Wrap to zap.WrapCore. Call Close before the outputs are closed.
package loglines

import (
	"errors"
	"fmt"
	"io"
	"strconv"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/loglines/logqueue"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

const (
	// equalMax is how many equal lines are written in each period. Lines are equal if their levels and
	// messages are; their fields do not count.
	equalMax = 10
	period   = time.Second
	// messagesMax bounds the messages that are counted at once. Others pass.
	messagesMax = 1024
)

// Lines is the way of the log lines of a process. Its methods may be called concurrently.
type Lines struct {
	level zap.AtomicLevel
	usual zapcore.Level
	kept  kept
	mu    struct {
		sync.Mutex
		closed  bool
		counts  map[line]*count
		outputs map[string]*logqueue.Output
		until   time.Time   // when the usual level is back; zero: it is the level
		back    *time.Timer // makes that so
	}
	timers sync.WaitGroup // functions of timers that were started and not stopped
}

// line is what equal lines have in common.
type line struct {
	level   zapcore.Level
	message string
}

// count counts equal lines.
type count struct {
	since time.Time
	n     int
	more  int // that were not written
	last  zapcore.Entry
	core  *core
	timer *time.Timer // writes how many more there were; nil: none yet
}

// New returns Lines for a log of a certain level.
func New(level zapcore.Level) *Lines {
	l := &Lines{level: zap.NewAtomicLevelAt(level), usual: level}
	l.mu.counts, l.mu.outputs = map[line]*count{}, map[string]*logqueue.Output{}
	return l
}

// Level decides which lines the outputs get. A core that Wrap gets has to ask it.
func (l *Lines) Level() zapcore.LevelEnabler { return l.level }

// Wrap returns a core whose lines reach another core as this package describes.
func (l *Lines) Wrap(c zapcore.Core) zapcore.Core {
	return &core{
		Core: c,
		kept: zapcore.NewCore(zapcore.NewJSONEncoder(keptForm), &l.kept, zapcore.DebugLevel),
		l:    l,
	}
}

// Output is logqueue.NewOutput for a destination that Err reports on.
func (l *Lines) Output(name string, w io.Writer, encoder zapcore.Encoder) *logqueue.Output {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.outputs[name] = logqueue.NewOutput(w, encoder)
	return l.mu.outputs[name]
}

// Err returns why lines do not reach one of the outputs, or nil.
func (l *Lines) Err() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for name, o := range l.mu.outputs {
		if err := o.Err(); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	return nil
}

// State returns the present level, the usual one, and in which time the usual one is back.
func (l *Lines) State() (now, usual zapcore.Level, left time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.mu.until.IsZero() {
		left = max(time.Until(l.mu.until), 0)
	}
	return l.level.Level(), l.usual, left
}

// SetFor changes the level for some time, instead of an earlier change.
func (l *Lines) SetFor(level zapcore.Level, d time.Duration) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.closed {
		return errors.New("the log is closed")
	}
	l.stopLocked(l.mu.back)
	l.mu.back, l.mu.until = nil, time.Time{}
	l.level.SetLevel(level)
	if level == l.usual {
		return nil
	}
	l.mu.until = time.Now().Add(d)
	l.mu.back = l.afterLocked(d, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		if !l.mu.until.IsZero() && time.Until(l.mu.until) <= 0 { // else it was changed again meanwhile
			l.mu.back, l.mu.until = nil, time.Time{}
			l.level.SetLevel(l.usual)
		}
	})
	return nil
}

// afterLocked calls f after some time, unless the timer is stopped.
func (l *Lines) afterLocked(d time.Duration, f func()) *time.Timer {
	l.timers.Add(1)
	return time.AfterFunc(d, func() {
		defer l.timers.Done()
		f()
	})
}

func (l *Lines) stopLocked(t *time.Timer) {
	if t != nil && t.Stop() {
		l.timers.Done()
	}
}

// Close writes how many lines were left out, and waits for the timers. Later lines are written all the same.
func (l *Lines) Close() {
	l.mu.Lock()
	l.mu.closed = true
	l.stopLocked(l.mu.back)
	var rest []*count
	for _, c := range l.mu.counts {
		l.stopLocked(c.timer)
		if c.more > 0 {
			rest = append(rest, c)
		}
	}
	l.mu.counts = map[line]*count{}
	l.mu.Unlock()
	l.timers.Wait()
	for _, c := range rest {
		c.tell()
	}
}

// pass reports whether a line is written. It counts those that are not.
func (l *Lines) pass(c *core, e zapcore.Entry) bool {
	if e.Level > zapcore.ErrorLevel {
		return true // the process ends with it
	}
	key := line{e.Level, e.Message}
	l.mu.Lock()
	defer l.mu.Unlock()
	n := l.mu.counts[key]
	switch {
	case l.mu.closed:
		return true
	case n == nil || n.more == 0 && e.Time.Sub(n.since) >= period:
		if n == nil && len(l.mu.counts) >= messagesMax && !l.forgetLocked(e.Time) {
			return true
		}
		l.mu.counts[key] = &count{since: e.Time, n: 1}
		return true
	}
	if n.n++; n.n <= equalMax {
		return true
	}
	n.more++
	n.last, n.core = e, c
	if n.timer == nil {
		n.timer = l.afterLocked(n.since.Add(period).Sub(e.Time), func() {
			l.mu.Lock()
			mine := l.mu.counts[key] == n
			if mine {
				delete(l.mu.counts, key)
			}
			l.mu.Unlock()
			if mine {
				n.tell()
			}
		})
	}
	return false
}

// forgetLocked drops messages that did not come again within their period. It reports whether there were any.
func (l *Lines) forgetLocked(now time.Time) bool {
	was := len(l.mu.counts)
	for key, n := range l.mu.counts {
		if n.more == 0 && now.Sub(n.since) >= period {
			delete(l.mu.counts, key)
		}
	}
	return len(l.mu.counts) < was
}

// tell writes how many equal lines were left out.
func (n *count) tell() {
	e := n.last
	e.Message, e.Stack = e.Message+": and "+grouped(n.more)+" more", ""
	_ = n.core.Write(e, []zapcore.Field{zap.Int("more", n.more)}) // there is no other place to report it to
}

// grouped prints a number with a comma before each group of three digits.
func grouped(n int) string {
	s := strconv.Itoa(n)
	for i := len(s) - 3; i > 0; i -= 3 {
		s = s[:i] + "," + s[i:]
	}
	return s
}

// core is a zapcore.Core that asks Lines about each line.
type core struct {
	zapcore.Core              // writes to the outputs
	kept         zapcore.Core // writes to Lines.kept
	l            *Lines
}

// With implements zapcore.Core.
func (c *core) With(fields []zapcore.Field) zapcore.Core {
	return &core{Core: c.Core.With(fields), kept: c.kept.With(fields), l: c.l}
}

// Check implements zapcore.Core.
func (c *core) Check(e zapcore.Entry, to *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if !c.Enabled(e.Level) || !c.l.pass(c, e) {
		return to
	}
	return to.AddCore(e, c)
}

// Write implements zapcore.Core.
func (c *core) Write(e zapcore.Entry, fields []zapcore.Field) error {
	return errors.Join(c.kept.Write(e, fields), c.Core.Write(e, fields))
}

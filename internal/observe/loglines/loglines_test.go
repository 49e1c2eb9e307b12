package loglines

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/logutil"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// output is where the lines go.
type output struct {
	mu    sync.Mutex
	bytes bytes.Buffer
}

func (o *output) Write(b []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.bytes.Write(b)
}

func (o *output) Sync() error { return nil }

// messages returns the messages that were written since the last call.
func (o *output) messages(t *testing.T) (out []string) {
	t.Helper()
	o.mu.Lock()
	defer o.mu.Unlock()
	out = messagesOf(t, o.bytes.Bytes())
	o.bytes.Reset()
	return out
}

func messagesOf(t *testing.T, lines []byte) (out []string) {
	t.Helper()
	for line := range strings.Lines(string(lines)) {
		var l struct{ Msg string }
		if err := json.Unmarshal([]byte(line), &l); err != nil {
			t.Fatalf("%q: %v", line, err)
		}
		out = append(out, l.Msg)
	}
	return out
}

func open(level zapcore.Level) (*Lines, *zap.Logger, *output) {
	l, out := New(level), &output{}
	core := zapcore.NewCore(zapcore.NewJSONEncoder(logutil.DefaultZapLoggerConfig.EncoderConfig), out,
		l.Level())
	return l, zap.New(l.Wrap(core)), out
}

// Of equal lines ten are written each second. The others are counted, also if no line follows.
func TestEqualLines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, log, out := open(zap.InfoLevel)
		for i := range 4122 {
			log.With(zap.Int("i", i)).Warn("the disk is slow", zap.Int("i", i))
		}
		log.Info("the disk is slow") // another level
		log.Warn("another line")
		if got := out.messages(t); len(got) != 12 {
			t.Errorf("%d lines: %q", len(got), got)
		}
		time.Sleep(1100 * time.Millisecond)
		if got := fmt.Sprint(out.messages(t)); got != "[the disk is slow: and 4,112 more]" {
			t.Errorf("afterwards %s", got)
		}
		log.Warn("the disk is slow")
		if got := fmt.Sprint(out.messages(t)); got != "[the disk is slow]" {
			t.Errorf("a second later %s", got)
		}
		for range 12 {
			log.Warn("at the end")
		}
		l.Close()
		if got := out.messages(t); len(got) != 11 || got[10] != "at the end: and 2 more" {
			t.Errorf("at the end %q", got)
		}
	})
}

// The counts take a bounded amount of memory, and a flood of different lines does not stop them for good.
func TestManyMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, log, out := open(zap.InfoLevel)
		defer l.Close()
		for i := range 3 * messagesMax {
			log.Info(fmt.Sprint("line ", i))
		}
		if got := len(out.messages(t)); got != 3*messagesMax {
			t.Errorf("%d lines", got)
		}
		if n := len(l.mu.counts); n > messagesMax {
			t.Errorf("%d messages are counted", n)
		}
		time.Sleep(2 * time.Second)
		for range 2 * equalMax {
			log.Info("equal")
		}
		if got := len(out.messages(t)); got != equalMax {
			t.Errorf("%d equal lines", got)
		}
	})
}

// The level changes for a while. A second change replaces the first one.
func TestLevelForAWhile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, log, out := open(zap.InfoLevel)
		check := func(level zapcore.Level, left time.Duration, lines int) {
			t.Helper()
			log.Debug("detail")
			now, usual, in := l.State()
			if now != level || usual != zap.InfoLevel || in != left {
				t.Errorf("%v, usually %v, back in %v; want %v and %v", now, usual, in, level, left)
			}
			if got := out.messages(t); len(got) != lines {
				t.Errorf("%q", got)
			}
		}
		set := func(level zapcore.Level, d time.Duration) {
			t.Helper()
			if err := l.SetFor(level, d); err != nil {
				t.Fatal(err)
			}
		}
		check(zap.InfoLevel, 0, 0)
		set(zap.DebugLevel, 10*time.Minute)
		time.Sleep(4 * time.Minute)
		check(zap.DebugLevel, 6*time.Minute, 1)
		set(zap.DebugLevel, 20*time.Minute)
		time.Sleep(10 * time.Minute)
		check(zap.DebugLevel, 10*time.Minute, 1)
		time.Sleep(10*time.Minute + time.Second)
		check(zap.InfoLevel, 0, 0)
		set(zap.DebugLevel, time.Hour)
		set(zap.InfoLevel, time.Hour)
		check(zap.InfoLevel, 0, 0)
		set(zap.DebugLevel, time.Hour)
		l.Close()
		if err := l.SetFor(zap.InfoLevel, time.Hour); err == nil {
			t.Error("a closed log changes its level")
		}
	})
}

// The last thousand lines are kept, fewer if they are long.
func TestLast(t *testing.T) {
	l, log, _ := open(zap.InfoLevel)
	defer l.Close()
	last := func() []string { return messagesOf(t, l.Last()) }
	if got := last(); len(got) != 0 {
		t.Errorf("%q", got)
	}
	for i := range 2500 {
		log.Info(fmt.Sprint(i))
		log.Debug("not written, so not kept")
	}
	if got := last(); len(got) != keptMax || got[0] != "1500" || got[keptMax-1] != "2499" {
		t.Errorf("%d lines from %s to %s", len(got), got[0], got[len(got)-1])
	}
	for i := range 2500 {
		log.Info(fmt.Sprint(i), zap.String("long", strings.Repeat("x", 4<<10)))
	}
	log.Info("too long", zap.String("long", strings.Repeat("x", keptLineMax)))
	got := last()
	if n := len(l.Last()); n > keptBytes || n < keptBytes*9/10 || got[len(got)-1] != "2499" {
		t.Errorf("%d bytes, up to %s", n, got[len(got)-1])
	}
}

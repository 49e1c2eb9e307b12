// Package logqueue decouples a program from its log's destination. It depends only on zap, because multiraft/fsm uses it too.
package logqueue

import (
	"bytes"
	"errors"
	"io"
	"sync"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

const (
	// writeWait is how long a caller waits for its line, and syncWait how long Sync waits for all lines.
	writeWait = 50 * time.Millisecond
	syncWait  = 2 * time.Second
	// blockedAfter is how long one write takes before Err reports it.
	blockedAfter  = 5 * time.Second
	queueBytesMax = 4 << 20
)

var errBlocked = errors.New("the output is blocked")

// Output keeps a blocked destination, such as a pipe that nobody reads, from blocking the program.
//
// Write normally returns once the line is written, so a crash loses nothing. After one line was late, lines are only
// queued until the destination has caught up. A full queue drops its oldest lines, because the last ones say why a process
// has ended. A goroutine runs only while there are lines, and is abandoned if its write never returns.
type Output struct {
	w       io.Writer
	encoder zapcore.Encoder
	mu      struct {
		sync.Mutex
		queue          []*pending
		bytes, dropped int
		last           *pending  // the newest line; nil: no goroutine runs
		behind         bool      // callers do not wait
		began          time.Time // of the current write
		err            error     // of the last write
	}
}

type pending struct {
	text []byte
	err  error
	done chan struct{} // closed once the line is written or dropped
}

func (p *pending) wait(d time.Duration) error {
	select {
	case <-p.done:
		return p.err
	case <-time.After(d):
		return errBlocked
	}
}

// NewOutput wraps a destination. encoder formats the note on dropped lines; with nil, there is no note.
func NewOutput(w io.Writer, encoder zapcore.Encoder) *Output { return &Output{w: w, encoder: encoder} }

// Write implements io.Writer.
func (o *Output) Write(text []byte) (int, error) {
	p := &pending{text: bytes.Clone(text), done: make(chan struct{})}
	if behind := o.push(p); behind {
		return len(text), nil
	}
	if err := p.wait(writeWait); !errors.Is(err, errBlocked) {
		return len(text), err
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.mu.behind = o.mu.last != nil
	return len(text), nil
}

func (o *Output) push(p *pending) (behind bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for o.mu.bytes += len(p.text); o.mu.bytes > queueBytesMax && len(o.mu.queue) > 0; o.mu.dropped++ {
		close(o.popLocked().done)
	}
	if o.mu.last == nil {
		o.mu.began = time.Now()
		go o.run()
	}
	o.mu.queue, o.mu.last = append(o.mu.queue, p), p
	return o.mu.behind
}

func (o *Output) popLocked() *pending {
	p := o.mu.queue[0]
	o.mu.queue[0], o.mu.queue = nil, o.mu.queue[1:]
	o.mu.bytes -= len(p.text)
	return p
}

func (o *Output) run() {
	o.mu.Lock()
	defer o.mu.Unlock()
	for len(o.mu.queue) > 0 {
		p, dropped := o.popLocked(), o.mu.dropped
		o.mu.dropped, o.mu.began = 0, time.Now()
		o.mu.Unlock()
		_, p.err = o.w.Write(append(o.note(dropped), p.text...))
		o.mu.Lock()
		o.mu.err = p.err
		close(p.done)
	}
	o.mu.last, o.mu.behind = nil, false
}

// note returns the line that marks a gap in the log.
func (o *Output) note(dropped int) []byte {
	if dropped == 0 || o.encoder == nil {
		return nil
	}
	entry := zapcore.Entry{Level: zapcore.WarnLevel, Time: time.Now(), Message: "dropped log lines while this output was blocked"}
	line, err := o.encoder.EncodeEntry(entry, []zapcore.Field{zap.Int("lines", dropped)})
	if err != nil {
		return nil
	}
	return line.Bytes()
}

// Sync waits briefly for the queued lines, and fails if some remain.
func (o *Output) Sync() error {
	o.mu.Lock()
	last := o.mu.last
	o.mu.Unlock()
	if last != nil && errors.Is(last.wait(syncWait), errBlocked) {
		return errBlocked
	}
	return nil
}

// Err returns why lines do not reach the destination, or nil.
func (o *Output) Err() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.mu.last != nil && time.Since(o.mu.began) >= blockedAfter {
		return errBlocked
	}
	return o.mu.err
}

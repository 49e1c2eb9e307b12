package loglines

import (
	"sync"

	"go.etcd.io/etcd/client/pkg/v3/logutil"
)

// The bounds of the lines that are kept.
const (
	keptMax     = 1000
	keptBytes   = 1 << 20
	keptLineMax = 64 << 10
)

// keptForm is the form of the lines that are kept: JSON, whatever the form of the outputs is.
var keptForm = logutil.DefaultZapLoggerConfig.EncoderConfig

// kept has the last lines.
type kept struct {
	mu struct {
		sync.Mutex
		lines [][]byte // a ring
		first int
		bytes int
	}
}

// Last returns the last lines as JSON, the oldest first. Each ends with a newline.
func (l *Lines) Last() []byte {
	k := &l.kept
	k.mu.Lock()
	defer k.mu.Unlock()
	out := make([]byte, 0, k.mu.bytes)
	for i := range k.mu.lines {
		out = append(out, k.mu.lines[(k.mu.first+i)%len(k.mu.lines)]...)
	}
	return out
}

// Write implements zapcore.WriteSyncer.
func (k *kept) Write(line []byte) (int, error) {
	if len(line) > keptLineMax {
		return len(line), nil // even the stack of a panic is shorter
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	at := 0
	if len(k.mu.lines) < keptMax {
		k.mu.lines, at = append(k.mu.lines, nil), len(k.mu.lines)
	} else {
		at = k.mu.first
		k.mu.first = (k.mu.first + 1) % keptMax
	}
	k.mu.bytes += len(line) - len(k.mu.lines[at])
	k.mu.lines[at] = append(k.mu.lines[at][:0], line...)
	for i := k.mu.first; k.mu.bytes > keptBytes; i = (i + 1) % len(k.mu.lines) {
		k.mu.bytes -= len(k.mu.lines[i])
		k.mu.lines[i] = nil
	}
	return len(line), nil
}

// Sync implements zapcore.WriteSyncer.
func (k *kept) Sync() error { return nil }

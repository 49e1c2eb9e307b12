package logqueue

import (
	"bytes"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap/zapcore"
)

// TestOutputWritesAtOnce: a crash right after a line does not lose it.
func TestOutputWritesAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var got bytes.Buffer
		o := NewOutput(&got, nil)
		for i := range 100 {
			if fmt.Fprint(o, "x"); got.Len() != i+1 {
				t.Fatalf("%d of %d lines are written", got.Len(), i+1)
			}
		}
	})
}

// TestBlockedOutput: only the first line waits for a blocked destination. Later it gets the newest lines in order,
// and the number of the others.
func TestBlockedOutput(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size, kept, dropped = 1024, queueBytesMax / 1024, 7
		r, w := io.Pipe()
		o, began := NewOutput(w, zapcore.NewJSONEncoder(zapcore.EncoderConfig{})), time.Now()
		var want strings.Builder
		for i := range 1 + dropped + kept {
			line := fmt.Sprintf("%*d\n", size-1, i)
			if fmt.Fprint(o, line); i == dropped {
				fmt.Fprintf(&want, "{\"lines\":%d}\n", dropped)
			} else if i == 0 || i > dropped {
				want.WriteString(line)
			}
		}
		if err := o.Sync(); err == nil || time.Since(began) != writeWait+syncWait {
			t.Errorf("Sync returned %v after %v", err, time.Since(began))
		}
		if time.Sleep(blockedAfter); o.Err() == nil {
			t.Error("the blocked output reports no error")
		}
		got := make([]byte, want.Len())
		if _, err := io.ReadFull(r, got); err != nil || string(got) != want.String() || o.Sync() != nil || o.Err() != nil {
			t.Errorf("wrong lines after the reader resumed, or errors: %v, %v", err, o.Err())
		}
		_ = r.Close()
		if _, err := fmt.Fprint(o, "x"); err == nil || o.Err() == nil {
			t.Errorf("a failed write: %v, %v", err, o.Err())
		}
	})
}
